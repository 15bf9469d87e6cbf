/* Tells the node what health shows about relays: the trouble `relay`, and what this host has carried as one. */
#ifndef GW_DAEMON_RELAY_HEALTH_H
#define GW_DAEMON_RELAY_HEALTH_H

struct gw_env;
struct gw_links;
struct gw_relay_health;

/* Call after the node has started. The result is released with gw_relay_health_free, which accepts NULL. */
int gw_relay_health_new(struct gw_relay_health **out, const struct gw_env *env, struct gw_links *links);
void gw_relay_health_free(struct gw_relay_health *h);

#endif
