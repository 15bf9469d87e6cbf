/* How a command without GODWIT_JOB names its caller in the field `job` of ctl_publish (proto/PUBLISH.md, "Two jobs").
 */
#ifndef GW_WIRE_SCRIPT_NAME_H
#define GW_WIRE_SCRIPT_NAME_H

/* The ID and the start time of the command's parent process follow it. */
#define GW_SCRIPT_NAME_PREFIX "godwit-script-"

#endif
