/* The header of the HTTP requests that the gate, the pool and `godwit serve` send to an engine by themselves. The
 * plugin keeps such a GET out of the engine's access log if it succeeds (godwit_engines/serve/polls.py). */
#ifndef GW_WIRE_POLL_HEADER_H
#define GW_WIRE_POLL_HEADER_H

#define GW_POLL_HEADER "User-Agent: godwit-poll\r\n"

#endif
