#include "io/http/s3_text.h"

#include <expat.h>
#include <stdio.h>
#include <string.h>

#include "base/err.h"

#define UNRESERVED "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~"

int gw_s3_encode(char *out, size_t size, const char *text, int is_path)
{
	size_t n = strlen(out);

	for (; *text; text++) {
		if (size - n < sizeof "%00")
			return GW_ELIMIT;
		if (strchr(UNRESERVED, *text) || (is_path && *text == '/'))
			n += (size_t)snprintf(out + n, size - n, "%c", *text);
		else
			n += (size_t)snprintf(out + n, size - n, "%%%02X", (unsigned char)*text);
	}
	return 0;
}

struct reading {
	XML_Parser parser;
	const char *wanted;
	gw_s3_take *take;
	void *ctx;
	int err;
	char path[256], text[GW_S3_TEXT_MAX];
	size_t text_bytes;
};

static void stop(struct reading *r, int err)
{
	r->err = err;
	(void)XML_StopParser(r->parser, XML_FALSE);
}

/* S3 sends no document type, and only that could define entities which grow without bounds. */
static void on_doctype(void *ctx, const char *, const char *, const char *, int)
{
	stop(ctx, GW_EMALFORMED);
}

static void on_start(void *ctx, const char *name, const char **)
{
	struct reading *r = ctx;
	const char *colon = strrchr(name, ':'); /* It ends a namespace's prefix. */
	const size_t n = strlen(r->path), room = sizeof r->path - n;

	r->text_bytes = 0;
	if ((size_t)snprintf(r->path + n, room, "/%s", colon ? colon + 1 : name) >= room)
		stop(r, GW_EMALFORMED);
}

static void on_text(void *ctx, const char *p, int n)
{
	struct reading *r = ctx;

	if (r->err || strcmp(r->path, r->wanted) != 0)
		return;
	if ((size_t)n >= sizeof r->text - r->text_bytes) {
		stop(r, GW_ELIMIT);
		return;
	}
	memcpy(r->text + r->text_bytes, p, (size_t)n);
	r->text_bytes += (size_t)n;
}

static void on_end(void *ctx, const char *)
{
	struct reading *r = ctx;
	int err;

	if (r->err) /* Expat still ends an empty element after it was stopped. */
		return;
	r->text[r->text_bytes] = 0;
	err = strcmp(r->path, r->wanted) ? 0 : r->take(r->ctx, r->text);
	*strrchr(r->path, '/') = 0;
	if (err)
		stop(r, err);
}

int gw_s3_each(const char *xml, const char *path, gw_s3_take *take, void *ctx)
{
	struct reading r = {.parser = XML_ParserCreate(NULL), .wanted = path, .take = take, .ctx = ctx};

	if (!r.parser)
		return GW_ENOMEM;
	XML_SetUserData(r.parser, &r);
	XML_SetStartDoctypeDeclHandler(r.parser, on_doctype);
	XML_SetElementHandler(r.parser, on_start, on_end);
	XML_SetCharacterDataHandler(r.parser, on_text);
	xml += strspn(xml, " \t\r\n"); /* A server may send white space as a keepalive before the declaration. */
	if (XML_Parse(r.parser, xml, (int)strlen(xml), XML_TRUE) != XML_STATUS_OK && !r.err)
		r.err = GW_EMALFORMED;
	XML_ParserFree(r.parser);
	return r.err;
}

static int copy_text(void *out, const char *text)
{
	memcpy(out, text, strlen(text) + 1);
	return 0;
}

int gw_s3_text(const char *xml, const char *path, char out[GW_S3_TEXT_MAX])
{
	out[0] = 0;
	return gw_s3_each(xml, path, copy_text, out);
}
