#include "tools/cli/cmd.h"

#define GW_COMMAND(name) extern const struct cmd cmd_##name;
#include "tools/cli/commands.def"
#undef GW_COMMAND

const struct cmd *const commands[] = {
#define GW_COMMAND(name) &cmd_##name,
#include "tools/cli/commands.def"
	NULL,
};
