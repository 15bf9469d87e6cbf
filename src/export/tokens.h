/*
 * Compares the tokens of a trainer's export with those of the run (proto/FOLDERS.md, "Exports").
 *
 * Equal files cannot be required. When transformers loads a tokenizer, it adds the tokens that only the other files
 * name, and its class's defaults, and then saves them all in tokenizer.json. An engine adds the same ones.
 */
#ifndef GW_EXPORT_TOKENS_H
#define GW_EXPORT_TOKENS_H

#include "weights/checkpoint.h"

enum gw_tokenizer_file {
	GW_TOKENS_TOKENIZER,
	GW_TOKENS_CONFIG,
	GW_TOKENS_SPECIAL,
	GW_TOKENS_ADDED,
	GW_TOKENS_VOCABULARY,
	GW_TOKENS_FILES
};

extern const char *const gw_token_file_names[GW_TOKENS_FILES];

/* A file that is missing has no bytes. */
struct gw_token_files {
	struct gw_other_file files[GW_TOKENS_FILES];
};

/* Sets *out to a name for what differs, or to NULL. The only error is GW_ENOMEM. */
int gw_tokens_contradiction(const struct gw_token_files *saved, const struct gw_token_files *served, const char **out);

#endif
