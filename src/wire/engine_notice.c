#include "wire/engine_notice.h"

#include <assert.h>

static const struct {
	enum gw_engine_notice kind;
	const char *name;
} notices[GW_ENGINE_NOTICE_LIMIT] = {
#define GW_ENGINE_NOTICE(NAME, code, KIND, name) [code] = {GW_ENGINE_NOTICE_##KIND, name},
#include "wire/engine_notice.def"
#undef GW_ENGINE_NOTICE
};

enum gw_engine_notice gw_engine_notice_kind(unsigned code)
{
	return code < GW_ENGINE_NOTICE_LIMIT ? notices[code].kind : GW_ENGINE_NOTICE_NONE;
}

bool gw_engine_notice_is_unhealthy(enum gw_engine_notice notice)
{
	const enum gw_engine_notice kind = gw_engine_notice_kind(notice);

	return kind == GW_ENGINE_NOTICE_STOPPED || kind == GW_ENGINE_NOTICE_NOT_FOLLOWING;
}

const char *gw_engine_notice_name(enum gw_engine_notice notice)
{
	assert((unsigned)notice < GW_ENGINE_NOTICE_LIMIT);
	return notices[notice].name;
}

enum gw_engine_notice gw_engine_notice_of(unsigned kind, unsigned code)
{
	return gw_engine_notice_kind(code) ? (enum gw_engine_notice)code : gw_engine_notice_kind(kind);
}
