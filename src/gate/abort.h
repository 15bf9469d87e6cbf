/* Calls that abort requests, and the replies of requests that were aborted before an engine could answer them. */
#ifndef GW_GATE_ABORT_H
#define GW_GATE_ABORT_H

#include "base/buf.h"
#include "gate/http.h"

enum { GW_REQUEST_ID_BYTES = 128 };

/* Which requests a call means. It points into the call's body. */
struct gw_abort {
	int all, is_vllm;
	struct gw_bytes prefix; /* SGLang's rid */
	struct gw_bytes ids;	/* vLLM's request_ids */
};

/* Reads the body of SGLang's /abort_request or vLLM's /abort_requests. Returns GW_EMALFORMED if it is not one. */
int gw_abort_read(struct gw_abort *a, int is_vllm, struct gw_bytes body);
/* `id` is what the request's client has chosen, or "". */
int gw_abort_means(const struct gw_abort *a, const char *id);

/* The form in which a route's clients expect to hear that a request was aborted. */
enum gw_abort_form { GW_ABORTED_ERROR, GW_ABORTED_GENERATE, GW_ABORTED_COMPLETION, GW_ABORTED_CHAT };

enum gw_abort_form gw_abort_form_of(struct gw_http_text target);
/* Whether both engines are known to give every aborted generation of this route a finish reason that says so. On the
 * other routes an aborted reply may look like a whole one. */
int gw_route_reports_abort(struct gw_http_text target);
/* Writes the whole reply: no tokens, and the finish reason "abort". Trainers take any error for a reason to send it
 * again. */
void gw_aborted_write(struct gw_wr *w, enum gw_abort_form form, const char *id, int stream, int close);

#endif
