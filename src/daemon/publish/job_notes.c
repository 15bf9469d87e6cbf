/* The remarks and warnings of a publication's result. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/utf8.h"
#include "daemon/publish/publish_job.h"

void gw_publish_job_note(struct gw_publish_job *j, const char *format, ...)
{
	char *note = j->result.note, text[sizeof j->result.note], joined[2 * sizeof text + 2];
	va_list args;

	va_start(args, format);
	(void)vsnprintf(text, sizeof text, format, args);
	va_end(args);
	(void)snprintf(joined, sizeof joined, "%s%s%s", note, note[0] && text[0] ? "; " : "", text);
	(void)gw_utf8_clean(note, sizeof text, joined);
}

void gw_publish_job_warn(struct gw_publish_job *j, const char *text)
{
	char *rest = j->result.note + j->warning_bytes, remarks[sizeof j->result.note];

	(void)snprintf(remarks, sizeof remarks, "%s", rest + strspn(rest, "; "));
	*rest = 0;
	gw_publish_job_note(j, "%s", text);
	j->warning_bytes = strlen(j->result.note);
	gw_publish_job_note(j, "%s", remarks);
}
