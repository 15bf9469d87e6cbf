/* The answer to GET /v1/models. An engine lists each loaded version of an adapter under its label, whereas clients look
 * for the name that they have given it (proto/ADAPTERS.md). */
#ifndef GW_GATE_MODEL_LIST_H
#define GW_GATE_MODEL_LIST_H

#include "base/buf.h"
#include "gate/adapter_name.h"

struct gw_model_card {
	const char *given_name; /* the long name that `is.name` stands for, or NULL */
	struct gw_adapter_name is;
};

/* Copies an engine's or a gate's list without its published adapters, and adds the cards. Their `root` is NAME@VERSION,
 * their `parent` is the list's first model, and their other members are that model's. A list of another form is copied
 * as it is. */
void gw_model_list_edit(struct gw_wr *out, struct gw_bytes list, const struct gw_model_card *cards, size_t n);

#endif
