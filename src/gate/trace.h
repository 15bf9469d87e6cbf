/* W3C Trace Context, section 3.2. The gate starts no span: traceparent and tracestate pass unchanged, and it reads the
 * id for its log. */
#ifndef GW_GATE_TRACE_H
#define GW_GATE_TRACE_H

#include "gate/http.h"

enum { GW_TRACE_ID_BYTES = 33 };

/* 32 hexadecimal digits; empty where the request has no valid traceparent. */
void gw_trace_id(char out[GW_TRACE_ID_BYTES], const struct gw_http_head *h);

#endif
