/* JSON, appended to a writer with its sticky error. key: constant text, or NULL in a list and at the top. */
#ifndef GW_REPORT_OUT_H
#define GW_REPORT_OUT_H

#include "base/buf.h"
#include "wire/msg.h"

/* As it is: "{", "[", "null". */
void gw_out(struct gw_wr *w, const char *key, const char *json);
/* "}", "]}" */
void gw_out_end(struct gw_wr *w, const char *brackets);
/* Of any bytes: what is no UTF-8, or would steer a terminal, becomes '?'. */
void gw_out_text(struct gw_wr *w, const char *key, struct gw_text t);
void gw_out_text_or_null(struct gw_wr *w, const char *key, struct gw_text t);
void gw_out_word(struct gw_wr *w, const char *key, const char *word);
void gw_out_run(struct gw_wr *w, const uint8_t run[16]);
void gw_out_flag(struct gw_wr *w, const char *key, int flag);
/* At most 2^63 - 1, which every reader takes. */
void gw_out_u64(struct gw_wr *w, const char *key, uint64_t v);
/* null where negative. */
void gw_out_count(struct gw_wr *w, const char *key, int64_t v);
/* With three decimals. */
void gw_out_ms(struct gw_wr *w, const char *key, int64_t ns);
void gw_out_s(struct gw_wr *w, const char *key, int64_t ns);

#endif
