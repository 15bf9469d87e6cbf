/*
 * A gate without a mesh: what the daemon would tell it comes on standard input, a line each.
 *
 *     gate LISTEN ENGINE [--kind K] [--run RUN] [--version N] [--slots N] [--waiting N] [--wait MS] [--drain MS]
 *          [--engine-timeout MS] [--idle MS] [--health MS] [--body-max BYTES] [--body-budget BYTES] [--unmet STATUS] [--refuse-stale]
 *
 *     serves RUN N       prepare RUN N       newest RUN N [ETA_MS [stale]]
 *     down engine|unproven|waiting|poisoned [halted]          view
 *
 * Each line is answered with "ok", or "view …", once it is in force. READY RUN N and WAKE N come when the gate says so. It ends
 * with standard input.
 */
#include <getopt.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "daemon/gate/gate.h"

#define MS 1000000ull

static uint8_t run[16] = {0x1f, 0x3a};
static uint64_t version = 1;

static void on_ready(void *ctx, const uint8_t r[16], uint64_t v)
{
	char text[33];

	(void)ctx;
	gw_hex(text, r, 16);
	(void)printf("READY %s %llu\n", text, (unsigned long long)v);
}

static void on_wake(void *ctx, uint64_t v)
{
	(void)ctx;
	(void)printf("WAKE %llu\n", (unsigned long long)v);
}

/* Digits that are left out are zero. */
static int run_of(const char *text, uint8_t out[16])
{
	char all[33] = "00000000000000000000000000000000";
	size_t n = text ? strlen(text) : 0;

	if (!n || n > 32)
		return -1;
	memcpy(all, text, n);
	return gw_unhex(out, 16, all);
}

static uint64_t number(const char *text)
{
	return text ? strtoull(text, NULL, 10) : 0;
}

static int down_of(const char *text, enum gw_admit_down *out)
{
	static const char *const names[] = {"engine", "unproven", "waiting", "poisoned"};

	for (int i = 0; text && i < 4; i++)
		if (!strcmp(text, names[i])) {
			*out = (enum gw_admit_down)i;
			return 0;
		}
	return -1;
}

static void view(struct gw_gate *g)
{
	struct gw_admit_view v;

	gw_gate_view(g, &v);
	(void)printf("view serves=%d low=%lld high=%lld newest=%lld admitted=%u bound=%u waiting=%u\n", v.serves, (long long)v.low,
		     (long long)v.high, (long long)v.newest, v.admitted, v.bound, v.waiting);
}

static int tell(struct gw_gate *g, char *line)
{
	char *rest, *word[5] = {NULL};
	struct gw_admit_event ev = {0};
	int n = 0, bad;

	for (char *w = strtok_r(line, " \n", &rest); w && n < 5; w = strtok_r(NULL, " \n", &rest))
		word[n++] = w;
	if (!n)
		return 0;
	if (!strcmp(word[0], "view")) {
		view(g);
		return 0;
	}
	if (!strcmp(word[0], "down")) {
		ev.kind = GW_AE_DOWN;
		ev.halted = word[2] != NULL;
		bad = down_of(word[1], &ev.down);
	} else {
		ev.kind = !strcmp(word[0], "serves") ? GW_AE_SERVES : !strcmp(word[0], "prepare") ? GW_AE_PREPARE : GW_AE_NEWEST;
		ev.version = number(word[2]);
		ev.eta_ns = number(word[3]) * MS;
		ev.stale = word[4] != NULL;
		bad = (ev.kind == GW_AE_NEWEST && strcmp(word[0], "newest")) || !word[2] || run_of(word[1], ev.run);
	}
	if (bad)
		return -1;
	gw_gate_tell(g, &ev);
	(void)puts("ok");
	return 0;
}

static const struct option options[] = {
	{"kind", 1, NULL, 'k'}, {"run", 1, NULL, 'r'}, {"version", 1, NULL, 'v'}, {"slots", 1, NULL, 's'},
	{"waiting", 1, NULL, 'q'}, {"wait", 1, NULL, 'w'}, {"drain", 1, NULL, 'd'}, {"engine-timeout", 1, NULL, 't'},
	{"idle", 1, NULL, 'i'}, {"body-max", 1, NULL, 'b'}, {"body-budget", 1, NULL, 'B'}, {"unmet", 1, NULL, 'u'},
	{"refuse-stale", 0, NULL, 'S'}, {"health", 1, NULL, 'h'}, {NULL, 0, NULL, 0},
};

static int parse(int argc, char **argv, struct gw_gate_config *cfg)
{
	int o, bad = 0;

	while ((o = getopt_long(argc, argv, "", options, NULL)) >= 0)
		switch (o) {
		case 'k': bad |= gw_engine_kind_of(optarg, &cfg->kind); break;
		case 'r': bad |= run_of(optarg, run); break;
		case 'v': version = number(optarg); break;
		case 's': cfg->admit.slots = (uint32_t)number(optarg); break;
		case 'q': cfg->admit.waiting = (uint32_t)number(optarg); break;
		case 'w': cfg->admit.wait_ns = number(optarg) * MS; break;
		case 'd': cfg->admit.drain_ns = number(optarg) * MS; break;
		case 't': cfg->engine_timeout_ns = number(optarg) * MS; break;
		case 'i': cfg->idle_ns = number(optarg) * MS; break;
		case 'h': cfg->health_ns = number(optarg) * MS; break;
		case 'b': cfg->body_max_bytes = number(optarg); break;
		case 'B': cfg->body_budget_bytes = number(optarg); break;
		case 'u': cfg->unmet_status = (unsigned)number(optarg); break;
		case 'S': cfg->admit.refuse_stale = 1; break;
		default: bad = 1;
		}
	if (bad || argc - optind != 2)
		return -1;
	cfg->listen = argv[optind];
	cfg->engine = argv[optind + 1];
	return 0;
}

int main(int argc, char **argv)
{
	struct gw_gate_config cfg = {.body_max_bytes = 16 << 20, .body_budget_bytes = 256 << 20, .idle_ns = 60000 * MS,
				     .unmet_status = 409, .ready = on_ready, .wake = on_wake,
				     .admit = {.slots = 4096, .waiting = 1024, .wait_ns = 0, .wait_max_ns = 600000 * MS,
					       .drain_ns = 5000 * MS}};
	struct gw_admit_event ev = {.kind = GW_AE_SERVES};
	struct gw_diag why = {""};
	struct gw_gate *g;
	char line[256];
	int bad = 0;

	setvbuf(stdout, NULL, _IOLBF, 0);
	if (parse(argc, argv, &cfg)) {
		(void)fprintf(stderr, "gate LISTEN ENGINE [--OPTION VALUE]...\n");
		return 2;
	}
	if (gw_gate_new(&g, &cfg, &why)) {
		(void)fprintf(stderr, "gate: %s\n", why.text);
		return 1;
	}
	memcpy(ev.run, run, sizeof run);
	ev.version = version;
	gw_gate_tell(g, &ev);
	(void)puts("LISTENING");
	while (!bad && fgets(line, sizeof line, stdin))
		bad = tell(g, line);
	gw_gate_free(g);
	if (bad)
		(void)fprintf(stderr, "gate: not understood\n");
	return bad ? 2 : 0;
}
