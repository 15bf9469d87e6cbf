#include "tools/cli/status/screen.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <termios.h>
#include <unistd.h>

#include "base/err.h"
#include "io/os/clock.h"

/* Alternate screen, no cursor, no wrapping at the margin; and back. */
#define ENTER "\033[?1049h\033[?25l\033[?7l"
#define LEAVE "\033[m\033[?7h\033[?25h\033[?1049l"

static struct termios before;
static int has_keys;
static sigset_t while_waiting;

static void say(const char *text)
{
	while (write(STDOUT_FILENO, text, strlen(text)) < 0 && errno == EINTR)
		;
}

static void enter(void)
{
	struct termios quiet = before;

	quiet.c_lflag &= ~(tcflag_t)(ECHO | ICANON);
	quiet.c_cc[VMIN] = 1;
	if (has_keys)
		(void)tcsetattr(STDIN_FILENO, TCSANOW, &quiet);
	say(ENTER);
}

void screen_end(void)
{
	say(LEAVE);
	if (has_keys)
		(void)tcsetattr(STDIN_FILENO, TCSANOW, &before);
}

/* In the handler, since a daemon that hangs may keep the process waiting. */
static void on_signal(int signo)
{
	int saved = errno;

	if (signo == SIGWINCH)
		return;
	screen_end();
	if (signo != SIGTSTP)
		_exit(128 + signo);
	(void)raise(SIGSTOP);
	enter();
	(void)raise(SIGWINCH); /* the screen is empty: where this interrupted no wait, it ends the next */
	errno = saved;
}

void screen_begin(void)
{
	static const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGTSTP, SIGWINCH};
	struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_RESTART};
	sigset_t resize;

	has_keys = tcgetpgrp(STDIN_FILENO) == getpgrp() && !tcgetattr(STDIN_FILENO, &before);
	sigemptyset(&resize);
	sigaddset(&resize, SIGWINCH);
	(void)sigprocmask(SIG_BLOCK, &resize, &while_waiting);
	for (size_t i = 0; i < sizeof signals / sizeof *signals; i++)
		(void)sigaction(signals[i], &action, NULL);
	enter();
}

static size_t lines_of(const struct gw_wr *text)
{
	size_t lines = 0;

	for (size_t i = 0; i < text->n; i++)
		lines += text->p[i] == '\n';
	return lines;
}

/* The last row tells what is left out, and ends in no line feed, which would scroll. */
int screen_show(struct sheet *s)
{
	size_t lines = lines_of(&s->text), shown = 0;
	struct gw_wr frame;
	char last[64] = "";
	int err;

	gw_wr_init(&frame, SIZE_MAX);
	gw_wr_print(&frame, "\033[H");
	for (size_t i = 0; i < s->text.n && shown + 1 < s->height; i++) {
		if (s->text.p[i] == '\n') {
			gw_wr_print(&frame, "\033[K");
			shown++;
		}
		gw_wr_u8(&frame, s->text.p[i]);
	}
	if (shown < lines)
		(void)snprintf(last, sizeof last, "(%zu more lines)", lines - shown);
	gw_wr_bytes(&frame, last, strnlen(last, s->width < sizeof last ? s->width : sizeof last));
	gw_wr_print(&frame, "\033[J");
	err = frame.err ? frame.err : write(STDOUT_FILENO, frame.p, frame.n) < 0 ? GW_EIO : 0;
	gw_wr_free(&frame);
	sheet_free(s);
	return err;
}

enum screen_news screen_wait(uint64_t until_ns)
{
	struct pollfd keys = {.fd = has_keys ? STDIN_FILENO : -1, .events = POLLIN};

	for (uint64_t now; (now = gw_clock_mono_ns()) < until_ns;) {
		struct timespec left = {(time_t)((until_ns - now) / 1000000000), (long)((until_ns - now) % 1000000000)};
		int ready = ppoll(&keys, 1, &left, &while_waiting);
		char key;

		if (ready < 0)
			return SCREEN_REDRAW;
		if (ready && (read(STDIN_FILENO, &key, 1) != 1 || key == 'q'))
			return SCREEN_QUIT;
	}
	return SCREEN_TIME;
}
