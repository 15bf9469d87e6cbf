/* How a directory compares with the one that a version was published from. The numbers are those of ctl_recognised. */
#ifndef GW_WIRE_SOURCE_MATCH_H
#define GW_WIRE_SOURCE_MATCH_H

enum gw_source_match {
	GW_SOURCE_UNKNOWN, /* The daemon remembers no such directory. */
	GW_SOURCE_SAME,
	GW_SOURCE_REPEATED, /* An abandoned step was written again with the same weights, and is the run's next one. */
	GW_SOURCE_OTHER_WEIGHTS,
	GW_SOURCE_OTHER_FILES,
};

#endif
