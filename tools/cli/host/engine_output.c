#include "tools/cli/host/engine_output.h"

#include <fcntl.h>
#include <poll.h>
#include <regex.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/err.h"
#include "io/os/clock.h"

/* An older error was survived. SGLang may spend more than a minute on dumps before it exits. */
#define RECENT_NS 180000000000ull
/* The last line of a traceback, or a message of argparse or pydantic, of Python's fault handler or of the C++ runtime.
 */
#define ERROR_PATTERN                                                                                                  \
	"([A-Za-z_.]*(Error|Exception)(: |$)|(Fatal Python )?error: |Value error, |Assertion failed, |what\\(\\): )"
/* Parent processes only repeat that a child has failed, and a harmless traceback is logged at a lower level. */
#define NO_CAUSE_PATTERN                                                                                               \
	"root cause|EngineDeadError|EOFError|CancelledError|(WARNING|INFO|DEBUG) |Ignore import|except "
/* In both engines, this method of a model loader allocates, reads and prepares the weights. */
#define LOADER_FRAME ", in load_model"

enum { POLL_MS = 100, READ_BYTES = 1 << 16 };

struct patterns {
	regex_t error, no_cause;
};

static void end_line(struct engine_output *o, struct output_stream *s, const struct patterns *patterns)
{
	regmatch_t match;

	s->line[s->length] = 0;
	s->length = 0;
	if (strstr(s->line, LOADER_FRAME) && regexec(&patterns->no_cause, s->line, 0, NULL, 0))
		o->has_failed_in_loader = 1;
	if (regexec(&patterns->error, s->line, 1, &match, 0) || !regexec(&patterns->no_cause, s->line, 0, NULL, 0))
		return;
	if (o->error[0] && strstr(s->line, "died during initialization")) /* SGLang then only guesses the cause. */
		return;
	(void)snprintf(o->error, sizeof o->error, "%s", s->line + match.rm_so);
	o->error_ns = gw_clock_mono_ns();
}

/* Returns 0 at the end of the stream. A log that cannot be written must not stop the engine. */
static int pass_on(struct engine_output *o, int stream, const struct patterns *patterns)
{
	struct output_stream *s = &o->streams[stream];
	char bytes[READ_BYTES];
	const ssize_t n = read(s->fd, bytes, sizeof bytes);

	for (ssize_t done = 0, more = 0; done < n && more >= 0; done += more)
		more = write(STDOUT_FILENO + stream, bytes + done, (size_t)(n - done));
	for (ssize_t i = 0; i < n; i++)
		if (bytes[i] == '\n' || bytes[i] == '\r')
			end_line(o, s, patterns);
		else if (s->length < sizeof s->line - 1)
			s->line[s->length++] = bytes[i];
	return n > 0;
}

/* A process that has outlived the engine may keep the pipes open, so one more read, which empties each, is the last. */
static void *relay(void *output)
{
	struct engine_output *o = output;
	struct pollfd fds[2] = {{o->streams[0].fd, POLLIN, 0}, {o->streams[1].fd, POLLIN, 0}};
	struct patterns patterns;

	if (regcomp(&patterns.error, ERROR_PATTERN, REG_EXTENDED) ||
	    regcomp(&patterns.no_cause, NO_CAUSE_PATTERN, REG_EXTENDED | REG_NOSUB))
		gw_abort("out of memory for a pattern");
	for (int is_last = 0; !is_last && (fds[0].fd >= 0 || fds[1].fd >= 0);) {
		is_last = o->is_closing;
		if (poll(fds, 2, is_last ? 0 : POLL_MS) <= 0)
			continue;
		for (int i = 0; i < 2; i++)
			if (fds[i].revents && !pass_on(o, i, &patterns))
				fds[i].fd = -1;
	}
	regfree(&patterns.error);
	regfree(&patterns.no_cause);
	return NULL;
}

int engine_output_open(struct engine_output *o, int for_engine[2])
{
	int fds[4] = {-1, -1, -1, -1};

	memset(o, 0, sizeof *o);
	if (!pipe2(fds, O_CLOEXEC) && !pipe2(fds + 2, O_CLOEXEC)) {
		for (size_t i = 0; i < 2; i++) {
			o->streams[i].fd = fds[2 * i];
			for_engine[i] = fds[2 * i + 1];
		}
		return 0;
	}
	for (int i = 0; i < 4 && fds[i] >= 0; i++)
		(void)close(fds[i]);
	return GW_ENOMEM;
}

void engine_output_start(struct engine_output *o)
{
	sigset_t all, before;

	(void)sigfillset(&all); /* Signals have to interrupt the supervisor's waits. */
	(void)pthread_sigmask(SIG_SETMASK, &all, &before);
	o->is_open = 1;
	if (pthread_create(&o->thread, NULL, relay, o))
		gw_abort("cannot start a thread for the engine's output");
	(void)pthread_sigmask(SIG_SETMASK, &before, NULL);
}

void engine_output_close(struct engine_output *o)
{
	if (!o->is_open)
		return;
	o->is_closing = 1;
	(void)pthread_join(o->thread, NULL);
	o->is_open = 0;
	for (int i = 0; i < 2; i++)
		(void)close(o->streams[i].fd);
	if (gw_clock_mono_ns() - o->error_ns > RECENT_NS)
		o->error[0] = 0;
}
