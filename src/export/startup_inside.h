/* What the files that read start-up files share. */
#ifndef GW_EXPORT_STARTUP_INSIDE_H
#define GW_EXPORT_STARTUP_INSIDE_H

#include <xxhash.h>

#include "export/startup.h"
#include "weights/json.h"

/* --- json_digest.c --- */

/* Reads one value. The digest ignores white space, the order of keys, and how strings and numbers are spelled. */
XXH128_hash_t gw_json_digest(struct gw_json *j);
/* The same for a value of tokenizer.json, in which releases of the library `tokenizers` write defaults differently. */
XXH128_hash_t gw_json_digest_tokenizer(struct gw_json *j);
/* The digest of a text, which equals that of the JSON string with this content. */
XXH128_hash_t gw_json_digest_text(const void *p, size_t n);
/* The digest of the value that this JSON text spells. */
XXH128_hash_t gw_json_digest_literal(const char *json);
/* Adds a member to the digest of an unordered collection, which begins as zero. */
void gw_json_digest_add(XXH128_hash_t *set, XXH128_hash_t key, XXH128_hash_t value);
/* Reads a key, and ends it with a NUL. A key that is too long or has a control character comes out empty. */
void gw_json_short_key(struct gw_json *j, char *out, size_t cap);
/* Returns 1, with a reader at the member's value, if the object that `j` is about to read has that member. */
int gw_json_member(const struct gw_json *j, const char *key, struct gw_json *out);

/* --- startup_settings.c --- */

/* Appends the settings of one file, unsorted. */
int gw_startup_read_file(struct gw_startup *s, const char *file, const void *p, size_t n);
void gw_startup_hash_name(uint8_t out[8], const char *text);
/* The digest of a token's content. A token is a string, or an object that has it as `content`. */
XXH128_hash_t gw_startup_digest_token(struct gw_json j);
/* Visits the digests of a table in the form [{"id": 1, "content": "a"}], {"1": {"content": "a"}} or {"a": 1}. */
typedef void gw_token_visitor(void *ctx, XXH128_hash_t id, XXH128_hash_t content);
void gw_startup_visit_tokens(struct gw_json j, gw_token_visitor *visit, void *ctx);

#endif
