/* The status page: one document, made of the files in daemon/page/ at build time. */
#ifndef GW_DAEMON_PAGE_H
#define GW_DAEMON_PAGE_H

enum { GW_PAGE_POLICY_BYTES = 384 };

/* UTF-8, with a NUL at its end. */
extern const unsigned char gw_page_text[];

/* Its Content-Security-Policy: its own style and script by their digests, requests to where it came from, nothing else.
 */
void gw_page_policy(char out[GW_PAGE_POLICY_BYTES]);

#endif
