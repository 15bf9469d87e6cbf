#include "tools/cli/cmd.h"

#define GW_COMMAND(name, task, line) extern const struct cmd cmd_##name;
#include "tools/cli/commands.def"
#undef GW_COMMAND

const struct cmd *const commands[] = {
#define GW_COMMAND(name, task, line) &cmd_##name,
#include "tools/cli/commands.def"
	NULL,
};
