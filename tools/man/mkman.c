/* mkman OUT: writes each manual page as OUT/NAME.SECTION.md, for pandoc. */
#include "config.h"

#include <ctype.h>
#include <err.h>
#include <limits.h>
#include <stdlib.h>
#include <time.h>

#include "tools/man/pages.h"

static void write_file(const char *directory, const struct man_page *p)
{
	const char *epoch = getenv("SOURCE_DATE_EPOCH");
	time_t when = epoch ? (time_t)atoll(epoch) : time(NULL);
	char path[PATH_MAX], title[sizeof p->name] = "", date[16];
	FILE *to;

	(void)snprintf(path, sizeof path, "%s/%s.%d.md", directory, p->name, p->section);
	if (!(to = fopen(path, "w")))
		err(1, "%s", path);
	for (size_t i = 0; p->name[i]; i++)
		title[i] = (char)toupper((unsigned char)p->name[i]);
	(void)strftime(date, sizeof date, "%Y-%m-%d", gmtime(&when));
	(void)fprintf(to, "---\ntitle: %s\nsection: %d\ndate: %s\nfooter: Godwit %s\n---\n", title, p->section, date,
		      PACKAGE_VERSION);
	man_write_page(to, p);
	if (ferror(to) || fclose(to))
		err(1, "%s", path);
}

int main(int argc, char **argv)
{
	if (argc != 2)
		errx(2, "usage: mkman OUT");
	for (struct man_page p = {0}; man_next_page(&p);)
		write_file(argv[1], &p);
	return 0;
}
