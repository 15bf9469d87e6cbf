#include "daemon/publish/repair_status.h"

#include "base/log.h"
#include "daemon/common/tally.h"

void gw_repair_describe(struct gw_repair *r)
{
	const struct gw_damage *d = &r->damage;
	const char *outlook = r->failure.text[0] ? " and cannot be repaired; publish a complete checkpoint in the "
						   "served format with `godwit seed publish DIR --anchor`: "
						 : ", and is being repaired";

	r->text.text[0] = 0;
	if (gw_repair_is_refuted(r))
		(void)gw_diag_set(&r->text, GW_ENOPATH,
				  "the chain to version %llu does not have its signed fingerprint%s%s",
				  (unsigned long long)r->refuted.version, outlook, r->failure.text);
	else if (d->pieces)
		(void)gw_diag_set(&r->text, GW_EDIGEST, "the %s version %llu is damaged%s%s",
				  gw_digest_equal(&d->id, &r->anchor) ? "anchor of" : "patch to",
				  (unsigned long long)d->to, outlook, r->failure.text);
	gw_publisher_changed(r->p);
}

int gw_repair_has_base(const struct gw_repair *r)
{
	return r && r->has_base;
}

enum gw_store_health gw_repair_store_health(const struct gw_repair *r)
{
	if (!r || !r->damage.pieces)
		return GW_STORE_INTACT;
	return r->failure.text[0] ? GW_STORE_BEYOND_REPAIR : GW_STORE_BEING_REPAIRED;
}

void gw_repair_retry(struct gw_repair *r)
{
	r->failure.text[0] = 0;
	r->replace_ns = 0;
}

void gw_repair_survey_again(struct gw_repair *r)
{
	r->surveyed = UINT64_MAX;
}

void gw_repair_refute(struct gw_repair *r, const struct gw_chain *chain, const char *reason)
{
	GW_LOG(chain_wrong, GW_LOG_VERSION(r->p->policy, r->p->rec.run, chain->version), "error", reason, NULL);
	gw_tally_failure(GW_FAILED_CHAIN);
	r->refuted = *chain;
	gw_repair_survey_again(r);
	gw_repair_describe(r);
}

int gw_repair_is_refuted(const struct gw_repair *r)
{
	const struct gw_chain now = gw_publisher_chain(r->p);

	return !gw_digest_is_zero(&r->refuted.last) &&
	       gw_digest_equal(&r->refuted.anchor.manifest, &now.anchor.manifest);
}

const char *gw_repair_trouble(const struct gw_repair *r)
{
	return r ? r->text.text : "";
}
