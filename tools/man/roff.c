#include "tools/man/roff.h"

#include <ctype.h>
#include <err.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "base/utf8.h"

enum { COLUMNS = 76, WORD_MAX = 48 };

static void put(struct roff *r, const char *s)
{
	r->column += fprintf(r->to, "%s", s);
}

static void end_line(struct roff *r)
{
	if (r->column)
		put(r, "\n");
	r->column = r->fresh = 0;
}

static unsigned code_point(const char *s, size_t n)
{
	unsigned point = (unsigned char)s[0] & (0x7fu >> n);

	for (size_t i = 1; i < n; i++)
		point = point << 6 | ((unsigned char)s[i] & 0x3fu);
	return point;
}

/* So that what is copied from a page can be typed. Returns the bytes taken. */
static size_t put_char(struct roff *r, const char *s)
{
	static const char *const escapes[128] = {['\\'] = "\\e",  ['-'] = "\\-",   ['\''] = "\\(aq", ['`'] = "\\(ga",
						 ['"'] = "\\(dq", ['^'] = "\\(ha", ['~'] = "\\(ti"};
	size_t n = gw_utf8_len(s, strnlen(s, 4));
	char out[16] = {*s};

	if (!n)
		errx(1, "not UTF-8: %s", s);
	if (n > 1)
		(void)snprintf(out, sizeof out, "\\[u%04X]", code_point(s, n));
	if (!r->column && *s == '.')
		put(r, "\\&");
	put(r, n == 1 && escapes[(int)*s] ? escapes[(int)*s] : out);
	return n;
}

/* Changes the font where `s` begins with a mark. Returns the bytes taken. */
static size_t put_mark(struct roff *r, const char *s, int in_word)
{
	size_t n = 1;

	if (*s == '`') {
		r->code = !r->code;
	} else if (*s != '*' || r->code) {
		return 0;
	} else if (s[1] == '*') {
		r->strong = !r->strong;
		n = 2;
	} else if (r->italic || (!in_word && isalpha((unsigned char)s[1]) && strchr(s + 1, '*'))) {
		r->italic = !r->italic;
	} else {
		return 0;
	}
	put(r, r->code || r->strong ? "\\fB" : r->italic ? "\\fI" : "\\fR");
	return n;
}

/* What the word will take in the file, at most. */
static int width(const char *s)
{
	int n = 0;

	for (; *s && *s != ' '; s++)
		n += isalnum((unsigned char)*s) ? 1 : 4;
	return n;
}

static const char *put_word(struct roff *r, const char *s)
{
	for (int i = 0; *s && *s != ' '; i++) {
		size_t n = put_mark(r, s, i && isalnum((unsigned char)s[-1]));

		if (i && i % WORD_MAX == 0)
			put(r, "\\:");
		s += n ? n : put_char(r, s);
	}
	return s;
}

static void put_words(struct roff *r, const char *s, int wrap)
{
	for (int first = 1; *(s += strspn(s, " ")); first = 0) {
		if (wrap && r->column + width(s) > COLUMNS)
			end_line(r);
		else if (!first)
			put(r, " ");
		s = put_word(r, s);
	}
	end_line(r);
}

static void put_formatted(struct roff *r, int wrap, const char *fmt, va_list ap)
{
	char *text;

	if (vasprintf(&text, fmt, ap) < 0)
		errx(1, "out of memory");
	put_words(r, text, wrap);
	free(text);
}

void roff_macro(struct roff *r, const char *fmt, ...)
{
	va_list ap;

	va_start(ap, fmt);
	r->column += vfprintf(r->to, fmt, ap);
	va_end(ap);
	end_line(r);
	r->code = r->strong = r->italic = 0;
}

void roff_text(struct roff *r, const char *fmt, ...)
{
	va_list ap;

	va_start(ap, fmt);
	put_formatted(r, 1, fmt, ap);
	va_end(ap);
}

void roff_item(struct roff *r, const char *fmt, ...)
{
	va_list ap;

	roff_macro(r, ".TP");
	put(r, "\\&");
	va_start(ap, fmt);
	put_formatted(r, 0, fmt, ap);
	va_end(ap);
}

void roff_literal(struct roff *r, const char *line)
{
	put(r, "\\&");
	while (*line)
		line += put_char(r, line);
	end_line(r);
}

void roff_paragraph(struct roff *r)
{
	if (!r->fresh)
		roff_macro(r, ".PP");
}

void roff_heading(struct roff *r, int depth, const char *title)
{
	put(r, depth == 1 ? ".SH " : ".SS ");
	put_words(r, title, 0);
	r->fresh = 1;
}
