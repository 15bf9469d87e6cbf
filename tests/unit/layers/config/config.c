#include "config/allow.h"
#include "config/config.h"
#include "config/keys.h"

#include <arpa/inet.h>
#include <string.h>

#include "tests/unit/support/unit.h"

static struct gw_config c;
static struct gw_diag why;

static int parse(const char *text)
{
	memset(&why, 0, sizeof why);
	return gw_config_parse(&c, text, strlen(text), "t.conf", &why);
}

START_TEST(defaults_fit_their_own_limits)
{
	ck_assert_int_eq(parse(""), 0);
	ck_assert_str_eq(c.host_state, "/var/lib/godwit");
	ck_assert_uint_eq(c.limits_eager_max, 128 * 1024);
	ck_assert_uint_eq(c.publish_head_renew, 20000000000u);
	ck_assert_str_eq(c.log_level, "info");
}
END_TEST

START_TEST(values_of_each_type)
{
	ck_assert_int_eq(parse("# c\n[host]\nname = a\nregion=eu\n[limits]\nmemory = 1G\nworkers = 3\n"
			       "[publish]\nhead_expiry = 2m\n[cost]\nus = 7\nasia = 20\n"),
			 0);
	ck_assert_str_eq(c.host_region, "eu");
	ck_assert_uint_eq(c.limits_memory, 1u << 30);
	ck_assert_uint_eq(c.publish_head_expiry, 120000000000u);
	ck_assert_uint_eq(c.cost_count, 2);
	ck_assert_uint_eq(c.costs[1].cost, 20);
}
END_TEST

START_TEST(refusals_name_the_line_and_the_key)
{
	static const struct {
		const char *text, *says;
	} bad[] = {
		{"[host]\nnmae = a\n", "t.conf:2: host.nmae: no such key; did you mean `name`?"},
		{"[hots]\nname = a\n", "t.conf:1: no such section; the sections are host, trust, network, s3, serve, gate, pool, island, publish, limits, monitor, log, cost"},
		{"name = a\n", "t.conf:1: key name appears before any [section]"},
		{"[host]\nname = a\nname = b\n", "t.conf:3: host.name: given twice"},
		{"[hots]\n", "t.conf:1: no such section"},
		{"[host\n", "t.conf:1: no such section"},
		{"[limits]\nmemory = lots\n", "t.conf:2: limits.memory = lots: expected a size"},
		{"[limits]\nmemory = 1\n", "t.conf:2: limits.memory = 1: out of range; the limits are 16M to 1T"},
		{"[limits]\nmemory = 99999999999T\n", "t.conf:2: limits.memory = 99999999999T: expected a size"},
		{"[limits]\nworkers = -1\n", "t.conf:2: limits.workers = -1: expected an integer"},
		{"[publish]\nhead_renew = 20\n", "t.conf:2: publish.head_renew = 20: expected a duration"},
		{"[host]\nname\n", "t.conf:2: expected [section]"},
		{"[host]\nstate = /a\n  /b\n", "t.conf:3: expected [section] or key = value, all on one line: /b"},
		{"[host]\r\n\r\nstate = \"/a\r\n", "t.conf:3: the closing quote is missing: state = \"/a"},
		{"[serve]\nrelay = 'a', 'b'\n", "t.conf:2: unexpected text after the closing quote; put one pair"},
		{"[host]\ndisk = 1G\n", "t.conf:2: host.disk: no such key; [limits] has a key of that name"},
		{"[publish]\nhead_expiry = 2h\n", "t.conf:2: publish.head_expiry = 2h: out of range; the limits are 1s to 1h"},
		{"[limits]\nworkers = 999\n", "t.conf:2: limits.workers = 999: out of range; the limits are 0 to 256"},
		{"[cost]\nus = x\n", "t.conf:2: cost.us = x: expected an integer"},
		{"[cost]\nus = 1\nus = 2\n", "t.conf:3: cost.us: given twice"},
		{"[cost]\n= 1\n", "t.conf:2: [cost]: a line has no region name"},
		{"[host] name = a\n", "t.conf:1: unexpected text after the section name"},
	};
	char line[512];

	for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
		ck_assert_int_eq(parse(bad[i].text), GW_ECONFIG);
		ck_assert_msg(!strncmp(why.text, bad[i].says, strlen(bad[i].says)), "%s", why.text);
	}
	memset(line, 'x', sizeof line);
	memcpy(line, "[host]\nname = ", 14);
	line[sizeof line - 1] = 0;
	ck_assert_int_eq(parse(line), GW_ECONFIG);
	ck_assert_ptr_nonnull(strstr(why.text, "xxx...: the value is 497 bytes long, but must be 0 to 63 bytes long"));
	ck_assert_int_eq(parse("[network]\nmirror = 'https://me:word@a/b\n"), GW_ECONFIG);
	ck_assert_ptr_null(strstr(why.text, "word"));
	ck_assert_int_eq(gw_config_parse(&c, "[host]\0", 7, "t.conf", NULL), GW_ECONFIG);
	ck_assert_int_eq(parse("[host] ; here\n \t\nname = a\n "), 0);
}
END_TEST

START_TEST(keys_must_fit_together)
{
	static const struct {
		const char *text, *says;
	} bad[] = {
		{"[host]\nname = a b\n", "t.conf: host.name = a b: a name must consist of letters"},
		{"[host]\nregion = -eu\n", "t.conf: host.region = -eu: a name"},
		{"[host]\nisland = a/b\n", "t.conf: host.island = a/b: a name"},
		{"[cost]\neu/ = 1\n", "t.conf: cost.eu/: expected two region names"},
		{"[cost]\neu/us = 1\nus/eu = 2\n", "t.conf: cost.eu/us: a cost must name two different regions"},
		{"[cost]\ne u = 1\n", "t.conf: cost = e u: a name"},
		{"[publish]\nrelease_key = k\npolicy = good, b$d\n", "t.conf: publish.policy = b$d: a name"},
		{"[network]\ncontrol = 7601\n", "t.conf: network.control = 7601: expected a listen address"},
		{"[network]\nbulk = 10.0.0.1:99999\n",
		 "t.conf: network.bulk = 10.0.0.1:99999: expected a listen address"},
		{"[network]\nbulk = 0.0.0.0:7601\n", "t.conf: network.control and network.bulk are both 0.0.0.0:7601"},
		{"[network]\njoin = 0.0.0.0:7602\n",
		 "t.conf: network.bulk and network.join are both 0.0.0.0:7602"},
		{"[monitor]\nlisten = localhost:7601\n",
		 "t.conf: network.control = 0.0.0.0:7601 and monitor.listen = localhost:7601 overlap"},
		{"[host]\nisland = i\n[serve]\npolicy = p\n[gate]\nlisten = a:1, a:1\nengine = a:2, a:3\n",
		 "t.conf: gate.listen and gate.listen are both a:1"},
		{"[host]\nisland = i\n[serve]\npolicy = p\n[gate]\nlisten = a:1\nengine = a:1\n",
		 "t.conf: gate.listen and gate.engine are both a:1"},
		{"[monitor]\nlisten = unix:\n", "t.conf: monitor.listen = unix:: expected a socket path"},
		{"[network]\nsource = 10.0.0.1:1\n", "t.conf: network.source = 10.0.0.1:1: expected one local address"},
		{"[publish]\npolicy = a, b, a\n", "t.conf: publish.policy = a, b, a: a is listed twice"},
		{"[publish]\npolicy = a, b\nprecisions = bf16\n", "t.conf: publish.precisions: publish.policy must name exactly one"},
		{"[publish]\npolicy = a\nprecisions = bf16,fp\n", "t.conf: publish.precisions: 'fp' is not bf16"},
		{"[publish]\npolicy = a\nprecisions = bf16,fp8,fp8-block128\n", "t.conf: publish.precisions: the format fp8-block128 is"},
		{"[publish]\npolicy = a\nprecisions = fp8,nvfp4\n", "t.conf: publish.precisions: the first must be bf16"},
		{"[publish]\npolicy = a\nprecisions = bf16,fp8=here\n", "t.conf: publish.precisions: the checkpoint after fp8= must"},
		{"[publish]\npolicy = a b c d e f g h i\n", "t.conf: publish.policy = a b c d e f g h i: a host can publish at most 8"},
		{"[network]\ncontrol_any = 0.0.0.0:7601\nbulk_any = 1.2.3.4:1\n",
		 "t.conf: network.control_any = 0.0.0.0:7601: expected an address that other hosts can reach"},
		{"[network]\nbulk_any = 1.2.3.4:7602\n",
		 "t.conf: network.bulk_any has an address, but network.control_any has none"},
		{"[network]\ncontrol = 10.0.0.1:7601\n",
		 "t.conf: network.control_region has an address, but network.bulk_region"},
		{"[network]\nmirror = ftp://a/b\n",
		 "t.conf: network.mirror = ftp://a/b: expected a URL such as https://"},
		{"[network]\nmirror = https://\n", "t.conf: network.mirror = https://: expected a URL"},
		{"[network]\nmirror = https://me:word@a/b\n", "t.conf: network.mirror contains a login; put credentials"},
		{"[serve]\npolicy = p\n", "t.conf: serve.policy is set, so host.island must be set too"},
		{"[publish]\npolicy = p\n", "t.conf: publish.policy is set, so publish.release_key must be set too"},
		{"[publish]\nhead_renew = 100s\n", "t.conf: publish.head_renew must be at most half"},
		{"[monitor]\nlisten = 7600\n", "t.conf: monitor.listen = 7600: expected a listen address"},
		{"[serve]\nrelay = a, b$d\n", "t.conf: serve.relay = b$d: a name"},
		{"[log]\nlevel = loud\n", "t.conf:2: log.level = loud: expected error, warning"},
		{"[log]\nform = xml\n", "t.conf:2: log.form = xml: expected text or json"},
	};
	static const char *const good[] = {
		"[network]\ncontrol = 10.0.0.1:7601\nbulk = 10.0.0.1:7602\njoin = *:7603\n",
		"[network]\ncontrol = 127.0.0.1:*\nbulk = 127.0.0.1:*\n",
		"[network]\ncontrol = [::]:7601\nbulk = host.example:7602\nbulk_region = b:1\ncontrol_region = [fe80::1]:2\n",
		"[host]\nname = a\nregion = eu-west.1\nisland = i_1\n[serve]\npolicy = p\n[publish]\npolicy = p, q\nrelease_key = k\n",
	};

	for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
		int err = parse(bad[i].text);

		if (!err && (err = gw_config_check_sockets(&c, &why)))
			(void)gw_diag_wrap(&why, err, "t.conf");
		ck_assert_int_eq(err, GW_ECONFIG);
		ck_assert_msg(!strncmp(why.text, bad[i].says, strlen(bad[i].says)), "%s", why.text);
	}
	for (size_t i = 0; i < sizeof good / sizeof good[0]; i++)
		ck_assert_msg(!parse(good[i]), "%s", why.text);
}
END_TEST

/* Also checks that the printed configuration reads back equal. */
static void accept_text(const char *text)
{
	static struct gw_config again;
	struct gw_wr w;

	ck_assert_msg(!parse(text), "%s", why.text);
	gw_wr_init(&w, GW_CONFIG_FILE_MAX);
	ck_assert_int_eq(gw_config_write(&c, &w), 0);
	ck_assert_msg(!gw_config_parse(&again, (const char *)w.p, w.n, "again", &why), "%s", why.text);
	ck_assert_msg(!memcmp(&c, &again, sizeof c), "%s", text);
	gw_wr_free(&w);
}

START_TEST(lines_as_people_type_them)
{
	static const char *const rows[][2] = {
		{"[host]\nstate = /srv/godwit # on the NVMe\n", "/srv/godwit"},
		{"[host]\nstate = /srv/godwit\t; it's fast\n", "/srv/godwit"},
		{"[host]\nstate = \"/srv/godwit\"\n", "/srv/godwit"},
		{"[host]\nstate: '/srv/godwit' # it's fast", "/srv/godwit"},
		{"[host]\nstate = \xe2\x80\x9c/srv/godwit\xe2\x80\x9d\n", "/srv/godwit"},
		{"[host]\nstate\xc2\xa0=\xc2\xa0/srv/godwit\xc2\xa0\n", "/srv/godwit"},
		{"  [ Host ] # this one\n  name = a\n\t# note\n\tState = /srv/godwit\n", "/srv/godwit"},
		{"\xef\xbb\xbf[host]\r\nstate = /srv/godwit\r\n", "/srv/godwit"},
		{"# note\r[host]\rstate = /srv/godwit\r", "/srv/godwit"},
		{"[host]\nstate = /srv/a#1;2\n", "/srv/a#1;2"},
		{"[host]\nstate =#1\n", "#1"},
		{"[host]\nstate = /srv/bob's \"disk\"\n", "/srv/bob's \"disk\""},
		{"[host]\nstate = \"/srv/a #1 ;2 \" # note\n", "/srv/a #1 ;2 "},
		{"[host]\nstate = '\"it''s\"'\n", "\"it's\""},
	};
	char text[4096];

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		accept_text(rows[i][0]);
		ck_assert_str_eq(c.host_state, rows[i][1]);
	}
	(void)snprintf(text, sizeof text, "#%900s\n[host]\n%900s%900s # %900s\n", "name = a", "state =", "/a", "run = /b");
	accept_text(text);
	ck_assert_str_eq(c.host_state, "/a");
	ck_assert_str_eq(c.host_run, "/run/godwit");
	accept_text("[log]\nlevel = DEBUG\n[serve]\ndisk-every = \"3\"\ncheckpoint = # none\nrelay = \"\"\n");
	ck_assert_str_eq(c.log_level, "debug");
	ck_assert_uint_eq(c.serve_disk_every, 3);
	ck_assert(!c.serve_checkpoint[0] && !c.serve_relay[0]);
}
END_TEST

START_TEST(values_as_people_type_them)
{
	const uint64_t ms = 1000000, refused = UINT64_MAX;
	const char *disk = "[limits]\ndisk", *rate = "[limits]\nrate", *stall = "[limits]\nstall", *group = "[serve]\ngroup";
	const struct {
		const char *key, *text;
		uint64_t value;
	} rows[] = {
		{disk, "10G", 10ull << 30}, {disk, "10g", 10ull << 30}, {disk, "10GB", 10000000000},
		{disk, "10 gb", 10000000000}, {disk, "1.5GiB", 3ull << 29}, {disk, "500Gi", 500ull << 30},
		{disk, "0.1K", 102}, {disk, "64kB", 64000}, {disk, "1PiB", 1ull << 50}, {disk, "512 B", 512},
		{disk, "10Gb", refused}, {disk, "1,5G", refused}, {disk, "1.000", refused}, {disk, "0.0001K", refused},
		{disk, "1G/s", refused}, {disk, "G", refused}, {disk, "1G 1M", refused}, {disk, "", refused},
		{disk, "18446744073709551617", refused},
		{rate, "100MB/s", 100000000}, {rate, "10Gbit", refused}, {rate, "10Gbps", refused},
		{stall, "0", 0}, {stall, "30 s", 30000 * ms}, {stall, "1.5s", 1500 * ms}, {stall, ".25s", 250 * ms},
		{stall, "1m30s", 90000 * ms}, {stall, "1 hour 5 min", 3900000 * ms}, {stall, "0.1h", 360000 * ms},
		{stall, "30", refused}, {stall, "1m30", refused}, {stall, "1s1m", refused}, {stall, "1M", refused},
		{stall, "0.5ms", refused}, {stall, "-1s", refused}, {stall, "", refused},
		{group, "true", 1}, {group, "On", 1}, {group, "YES", 1}, {group, "1", 1}, {group, "False", 0},
		{group, "off", 0}, {group, "no", 0}, {group, "0", 0}, {group, "maybe", refused}, {group, "", refused},
	};
	char text[128];

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		const char *key = rows[i].key;

		(void)snprintf(text, sizeof text, "%s = %s\n", key, rows[i].text);
		if (rows[i].value == refused) {
			ck_assert_msg(parse(text) == GW_ECONFIG, "%s", text);
			ck_assert_msg(strstr(why.text, rows[i].text) && strstr(why.text, "expected"), "%s", why.text);
			continue;
		}
		accept_text(text);
		ck_assert_uint_eq(key == disk ? c.limits_disk : key == rate ? c.limits_rate :
				  key == stall ? c.limits_stall : c.serve_group, rows[i].value);
	}
}
END_TEST

START_TEST(the_longest_value_survives_the_reader)
{
	char text[256], value[161];

	memset(value, 'p', 160);
	value[160] = 0;
	(void)snprintf(text, sizeof text, "[trust]\ncertificate = %s\n", value);
	ck_assert_int_eq(parse(text), 0);
	ck_assert_str_eq(c.trust_certificate, value);
}
END_TEST

START_TEST(reload_is_all_or_nothing)
{
	static struct gw_config next;

	ck_assert_int_eq(parse("[log]\nlevel = info\n"), 0);
	ck_assert_int_eq(gw_config_parse(&next, "[log]\nlevel = debug\n", 20, "n", NULL), 0);
	ck_assert_int_eq(gw_config_reload(&c, &next, NULL), 0);
	ck_assert_str_eq(c.log_level, "debug");
	ck_assert_int_eq(gw_config_parse(&next, "[host]\nname = z\n", 16, "n", NULL), 0);
	ck_assert_int_eq(gw_config_reload(&c, &next, &why), GW_ECONFIG);
	ck_assert_str_eq(c.log_level, "debug");
	/* What a running daemon would not take over is refused, not passed over. */
	why.text[0] = 0;
	ck_assert_int_eq(gw_config_parse(&next, "[cost]\nus = 5\n", 14, "n", NULL), 0);
	ck_assert_int_eq(gw_config_reload(&c, &next, &why), GW_ECONFIG);
	ck_assert_ptr_nonnull(strstr(why.text, "cost.us"));
	ck_assert_uint_eq(c.cost_count, 0);
}
END_TEST

START_TEST(heads_are_renewed_before_they_expire)
{
	ck_assert_int_eq(parse("[publish]\nhead_expiry = 2s\nhead_renew = 1s\n"), 0);
	why.text[0] = 0;
	ck_assert_int_eq(parse("[publish]\nhead_expiry = 2s\n"), GW_ECONFIG);
	ck_assert_ptr_nonnull(strstr(why.text, "publish.head_renew"));
}
END_TEST

static int allows(const char *list, const char *client)
{
	struct sockaddr_storage a = {.ss_family = strchr(client, ':') ? AF_INET6 : AF_INET};
	struct gw_allow_list l;

	ck_assert_int_eq(inet_pton(a.ss_family, client,
				   a.ss_family == AF_INET ? (void *)&((struct sockaddr_in *)&a)->sin_addr
							  : (void *)&((struct sockaddr_in6 *)&a)->sin6_addr), 1);
	ck_assert_int_eq(gw_allow_parse(&l, list, &why), 0);
	return gw_allow_has(&l, &a);
}

START_TEST(allow_lists_match_networks)
{
	static const char *const wrong[] = {"host", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/-1", "::/129", "10.1", "10.0.0.0/8x",
					    "10.0.0.0/18446744073709551624"};
	struct gw_allow_list l;

	ck_assert(allows("10.0.0.1, 172.16.0.0/12", "172.31.255.255") && allows("10.0.0.1", "::ffff:10.0.0.1"));
	ck_assert(!allows("10.0.0.1, 172.16.0.0/12", "172.32.0.0") && !allows("10.0.0.1", "10.0.0.0"));
	ck_assert(allows("fd00::/7", "fc00::1") && !allows("fd00::/8", "fc00::1") && allows("::1", "::1"));
	ck_assert(allows("0.0.0.0/0", "192.0.2.1") && !allows("0.0.0.0/0", "::1") && !allows("", "127.0.0.1"));
	for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
		ck_assert_msg(gw_allow_parse(&l, wrong[i], &why) == GW_ECONFIG, "%s", wrong[i]);
	ck_assert_int_eq(parse("[pool]\nlisten = 0.0.0.0:8000\npolicy = p\nallow = 10.0.0.0/8\n"), 0);
	ck_assert_int_eq(parse("[pool]\nallow = trainer\n"), GW_ECONFIG);
	ck_assert_int_eq(parse("[gate]\nallow = trainer\n"), GW_ECONFIG);
	ck_assert_ptr_nonnull(strstr(why.text, "gate.allow"));
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("config");
	TCase *t = tcase_create("all");

	tcase_add_test(t, defaults_fit_their_own_limits);
	tcase_add_test(t, values_of_each_type);
	tcase_add_test(t, refusals_name_the_line_and_the_key);
	tcase_add_test(t, keys_must_fit_together);
	tcase_add_test(t, lines_as_people_type_them);
	tcase_add_test(t, values_as_people_type_them);
	tcase_add_test(t, the_longest_value_survives_the_reader);
	tcase_add_test(t, allow_lists_match_networks);
	tcase_add_test(t, reload_is_all_or_nothing);
	tcase_add_test(t, heads_are_renewed_before_they_expire);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
