#include "weights/selection.h"

#include <fnmatch.h>
#include <stdio.h>
#include <string.h>

#include "base/utf8.h"

/* clang-format off */
static const char *const litter[] = {
	/* Hidden, temporary and backup files, and logs. */
	".*", "*~", "#*#", "*.tmp", "*.bak", "*.orig", "*.swp", "*.lock", "*.incomplete", "*.part", "*.aria2", "*.log",
	"nohup.out", "Thumbs.db", "desktop.ini", "*:Zone.Identifier", "events.out.tfevents.*",
	/* The state and markers of trainers. */
	"*.pt", "*.pth", "*.pkl", "*.distcp", "*.ckpt", "optimizer*.safetensors", "trainer_state.json", "latest",
	"zero_to_fp32.py", "STABLE",
	/* Weights in formats to which the engines prefer safetensors. */
	"*.bin", "*.bin.index.json", "*.gguf", "*.h5", "*.h5.index.json", "*.msgpack", "*.msgpack.index.json", "*.ot",
	"*.onnx", "*.onnx_data", "*.tflite",
};
/* clang-format on */

int gw_selection_is_litter(const char *name)
{
	for (size_t i = 0; i < sizeof litter / sizeof *litter; i++)
		if (!fnmatch(litter[i], name, 0))
			return 1;
	return 0;
}

int gw_selection_is_consolidated(const char *name)
{
	return !fnmatch("consolidated*.safetensors*", name, 0);
}

int gw_selection_is_numbered(const char *name)
{
	return !fnmatch("*[0-9]-of-[0-9]*", name, 0);
}

static int is_other_format(const char *name)
{
	static const char *const weights[] = {"*model*.bin", "*model*.pt", "*.pth",	"*.distcp",
					      "*.gguf",	     "*.h5",	   "*.msgpack", "*.onnx"};

	for (size_t i = 0; i < sizeof weights / sizeof *weights; i++)
		if (!fnmatch(weights[i], name, 0) && fnmatch("rng_state*", name, 0))
			return 1;
	return 0;
}

void gw_left_out_add(struct gw_left_out *l, const char *name, int is_directory)
{
	char clean[sizeof l->names / 2];
	size_t used = strlen(l->names), n = gw_utf8_clean(clean, sizeof clean, name);

	l->count++;
	l->directories |= is_directory && name[0] != '.';
	l->other_format |= is_other_format(name);
	if (used + n + sizeof ", /" <= sizeof l->names) {
		(void)snprintf(l->names + used, sizeof l->names - used, "%s%s%s", used ? ", " : "", clean,
			       is_directory ? "/" : "");
		l->named++;
	}
	if (l->count == l->named)
		(void)snprintf(l->line, sizeof l->line, "left out %s", l->names);
	else
		(void)snprintf(l->line, sizeof l->line, "left out %s and %u more", l->names, l->count - l->named);
}
