#include "daemon/common/checkpoint_stamp.h"

#include <stdlib.h>

#include "base/num.h"
#include "base/publish.h"
#include "trust/manifest.h"
#include "weights/listing.h"

struct stamping {
	struct gw_fs *fs;
	const char *dir;
	uint64_t stamp;
};

static void stamp_file(struct stamping *s, const char *path)
{
	struct gw_stat st = {0};
	const int failed = !path || gw_listing_stat(s->fs, path, &st);
	const uint64_t facts[] = {s->stamp, st.inode, st.size, st.mtime_ns, st.ctime_ns, (uint64_t)failed};
	struct gw_digest hash;

	gw_digest_of(facts, sizeof facts, &hash);
	s->stamp = gw_le64(hash.b);
}

static int stamp_shard(void *ctx, const char *name)
{
	struct stamping *s = ctx;
	char *path;

	if (!gw_listing_is_shard(name))
		return 0;
	path = gw_path_join(s->dir, name);
	stamp_file(s, path);
	free(path);
	return 0;
}

uint64_t gw_checkpoint_stamp(struct gw_fs *fs, const char *path)
{
	struct stamping s = {fs, path, 1};

	if (gw_fs_list(fs, path, stamp_shard, &s))
		stamp_file(&s, path); /* A checkpoint may be a single file. */
	return s.stamp;
}
