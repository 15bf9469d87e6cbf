#include "daemon/publish/bridge_list.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publish_inside.h"

enum { SLOT_MAX = 64 * 1024, SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16 };

static const char slot_magic[8] = "GWBRDG1";

static struct gw_bridge *bridge_at(struct gw_bridges *b, int i)
{
	return i ? &b->from_base : &b->from_run;
}

static const char *slot_name(const struct gw_publisher *p, char name[SLOT_NAME_BYTES])
{
	(void)snprintf(name, SLOT_NAME_BYTES, "bridges-%s", p->policy);
	return name;
}

static int is_listed(const struct gw_publisher *p, const struct gw_bridge *b)
{
	for (uint32_t i = 0; i < p->rec.anchor_count; i++)
		if (gw_digest_equal(&p->rec.anchors[i].manifest, &b->anchor))
			return 1;
	/* The next bridge from the base is made from the last one. */
	return gw_publisher_lacks_anchor(p) && gw_digest_equal(&p->first_anchor.chain.anchor.manifest, &b->anchor);
}

static void forget(struct gw_publisher *p, int i)
{
	*bridge_at(&p->bridges, i) = (struct gw_bridge){0};
	free(p->bridge_sources[i].p);
	p->bridge_sources[i] = (struct gw_signed_copy){0};
}

static void read_bridge(struct gw_publisher *p, int i, struct gw_rd *r)
{
	struct gw_bridge *b = bridge_at(&p->bridges, i);
	struct gw_signed_copy *source = &p->bridge_sources[i];

	gw_rd_copy(r, b->manifest.b, sizeof b->manifest.b);
	gw_rd_copy(r, b->anchor.b, sizeof b->anchor.b);
	gw_rd_copy(r, b->source.manifest.b, sizeof b->source.manifest.b);
	b->source.from = b->source.to = gw_rd_u64(r);
	source->n = gw_rd_u32(r);
	source->p = source->n <= gw_rd_left(r) ? malloc(source->n + 1) : NULL;
	if (source->p)
		gw_rd_copy(r, source->p, source->n);
	else
		gw_rd_fail(r, GW_EMALFORMED);
}

void gw_publisher_load_bridges(struct gw_publisher *p)
{
	char name[SLOT_NAME_BYTES], magic[sizeof slot_magic];
	uint8_t *bytes;
	struct gw_rd r;
	size_t n;

	if (gw_store_get(p->cfg.store, slot_name(p, name), &bytes, &n, NULL))
		return;
	gw_rd_init(&r, bytes, n);
	gw_rd_copy(&r, magic, sizeof magic);
	for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++)
		read_bridge(p, i, &r);
	for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++)
		if (r.err || memcmp(magic, slot_magic, sizeof magic) != 0 || !is_listed(p, bridge_at(&p->bridges, i)))
			forget(p, i);
	free(bytes);
}

static void save(struct gw_publisher *p)
{
	struct gw_diag why = {""};
	char name[SLOT_NAME_BYTES];
	struct gw_wr w;
	int err;

	gw_wr_init(&w, SLOT_MAX);
	gw_wr_bytes(&w, slot_magic, sizeof slot_magic);
	for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++) {
		const struct gw_bridge *b = bridge_at(&p->bridges, i);

		gw_wr_bytes(&w, b->manifest.b, sizeof b->manifest.b);
		gw_wr_bytes(&w, b->anchor.b, sizeof b->anchor.b);
		gw_wr_bytes(&w, b->source.manifest.b, sizeof b->source.manifest.b);
		gw_wr_u64(&w, b->source.to);
		gw_wr_u32(&w, (uint32_t)p->bridge_sources[i].n);
		if (p->bridge_sources[i].n)
			gw_wr_bytes(&w, p->bridge_sources[i].p, p->bridge_sources[i].n);
	}
	err = w.err ? w.err : gw_store_put(p->cfg.store, slot_name(p, name), w.p, w.n, &why);
	if (err)
		GW_LOG(bridge_failed, GW_LOG_VERSION(p->policy, p->rec.run, p->rec.newest), "error",
		       why.text[0] ? why.text : gw_err_text(err), NULL);
	gw_wr_free(&w);
}

/* `host` is GW_HOST_SELF if the store has the manifest's object. Returns the size of that object. */
static uint64_t tell_node(const struct gw_publisher *p, const struct gw_signed_copy *s, gw_host host)
{
	struct gw_manifest m;
	const struct gw_event ev = {.kind = GW_EV_MANIFEST, .host = host, .manifest = &m, .raw = {s->p, s->n}};

	if (!s->n || gw_root_open_manifest(p->cfg.root, s->p, s->n, &m, NULL))
		return 0;
	p->cfg.sink.put(p->cfg.sink.ctx, &ev);
	return m.object_bytes;
}

static void adopt(struct gw_publisher *p, int i, const struct gw_bridge *made)
{
	struct gw_signed_copy own = {0}, *source = &p->bridge_sources[i];

	if (!gw_digest_equal(&made->source.manifest, &bridge_at(&p->bridges, i)->source.manifest)) {
		forget(p, i);
		if (gw_store_manifest(p->cfg.store, &made->source.manifest, &source->p, &source->n))
			*source = (struct gw_signed_copy){0};
	}
	*bridge_at(&p->bridges, i) = *made;
	if (gw_store_manifest(p->cfg.store, &made->manifest, &own.p, &own.n))
		return;
	gw_publisher_log(p, GW_LOGGED(bridge_published), p->rec.anchors[p->rec.anchor_count - 1].to,
			 tell_node(p, &own, GW_HOST_SELF));
	free(own.p);
}

void gw_publisher_adopt_bridges(struct gw_publisher *p, struct gw_bridges made, const struct gw_digest *anchor)
{
	int changed = 0;

	gw_publisher_remove_reverse_bridge(p);
	for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++) {
		if (gw_digest_equal(&bridge_at(&made, i)->anchor, anchor)) {
			adopt(p, i, bridge_at(&made, i));
			changed = 1;
		} else if (!is_listed(p, bridge_at(&p->bridges, i))) {
			forget(p, i);
		}
	}
	if (changed)
		save(p);
}

void gw_publisher_tell_sources(struct gw_publisher *p)
{
	for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++)
		if (is_listed(p, bridge_at(&p->bridges, i)))
			(void)tell_node(p, &p->bridge_sources[i], GW_HOST_NONE);
}

void gw_publisher_list_anchors(const struct gw_publisher *p, struct gw_head *h)
{
	struct gw_bridges bridges = p->bridges;

	h->anchor_count = 0;
	for (const struct gw_head_entry *a = p->rec.anchors; a < p->rec.anchors + p->rec.anchor_count; a++) {
		h->anchors[h->anchor_count++] = *a;
		for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++) {
			const struct gw_bridge *b = bridge_at(&bridges, i);

			if (gw_digest_equal(&b->anchor, &a->manifest) &&
			    p->rec.anchor_count + GW_HEAD_BRIDGES_MAX <= GW_HEAD_LIST_MAX)
				h->anchors[h->anchor_count++] = (struct gw_head_entry){b->manifest, a->to, a->to};
		}
	}
}
