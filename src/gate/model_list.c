#include "gate/model_list.h"

#include <inttypes.h>
#include <string.h>

#include "gate/pick.h"
#include "weights/json.h"

static struct gw_bytes next_value(struct gw_json *j)
{
	size_t from;

	(void)gw_json_peek(j);
	from = j->at;
	gw_json_skip(j);
	return (struct gw_bytes){j->p + from, j->at - from};
}

static struct gw_adapter_name name_in(struct gw_bytes card, const char *member)
{
	char text[GW_ADAPTER_LONG_NAME_BYTES];
	struct gw_adapter_name name;

	(void)gw_pick_text(gw_pick(card, member), text, sizeof text);
	(void)gw_adapter_name_parse(&name, text, strlen(text));
	return name;
}

/* An engine's card has a label as its ID, and a gate's has the form of write_card. */
static bool is_published_adapter(struct gw_bytes card)
{
	return name_in(card, "id").has_id || (gw_pick(card, "parent").n && name_in(card, "root").has_version);
}

static void write_card(struct gw_wr *out, const struct gw_model_card *card, struct gw_bytes base)
{
	const char *id = card->given_name ? card->given_name : card->is.name;
	const struct gw_bytes parent = gw_pick(base, "id");
	struct gw_json j;

	gw_wr_print(out, ",{\"id\":");
	gw_json_write_string(out, id, strlen(id));
	gw_wr_print(out, ",\"root\":\"%s@%" PRIu64 "\",\"parent\":", card->is.name, card->is.version);
	gw_wr_bytes(out, parent.p, parent.n);
	gw_json_init(&j, base.p, base.n);
	for (gw_json_open(&j, '{'); gw_json_more(&j, '}');) {
		const size_t from = j.at;
		char key[sizeof "parent" + 1] = "";

		(void)gw_json_key(&j, key, sizeof key - 1);
		gw_json_skip(&j);
		if (!strcmp(key, "id") || !strcmp(key, "root") || !strcmp(key, "parent"))
			continue;
		gw_wr_u8(out, ',');
		gw_wr_bytes(out, base.p + from, j.at - from);
	}
	gw_wr_u8(out, '}');
}

static int edit(struct gw_wr *out, struct gw_bytes list, const struct gw_model_card *cards, size_t n)
{
	const struct gw_bytes data = gw_pick_is_object(list) ? gw_pick(list, "data") : (struct gw_bytes){0};
	struct gw_bytes base = {0};
	struct gw_json j;

	if (!data.n)
		return GW_EMALFORMED;
	gw_wr_bytes(out, list.p, (size_t)(data.p - list.p) + 1);
	gw_json_init(&j, data.p, data.n);
	for (gw_json_open(&j, '['); gw_json_more(&j, ']');) {
		const struct gw_bytes card = next_value(&j);

		if (j.err || !gw_pick(card, "id").n)
			return GW_EMALFORMED;
		if (base.n && is_published_adapter(card))
			continue;
		if (base.n)
			gw_wr_u8(out, ',');
		else
			base = card;
		gw_wr_bytes(out, card.p, card.n);
	}
	if (j.err || !base.n)
		return GW_EMALFORMED;
	for (size_t i = 0; i < n; i++)
		write_card(out, &cards[i], base);
	gw_wr_bytes(out, data.p + data.n - 1, (size_t)(list.p + list.n - data.p) - data.n + 1);
	return 0;
}

void gw_model_list_edit(struct gw_wr *out, struct gw_bytes list, const struct gw_model_card *cards, size_t n)
{
	const size_t start = out->n;

	if (!edit(out, list, cards, n))
		return;
	out->n = start;
	if (list.n)
		gw_wr_bytes(out, list.p, list.n);
}
