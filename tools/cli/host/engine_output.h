/* Passes an engine's standard output and error on, and finds the error that has ended it. */
#ifndef GW_TOOLS_HOST_ENGINE_OUTPUT_H
#define GW_TOOLS_HOST_ENGINE_OUTPUT_H

#include <pthread.h>
#include <stdint.h>

enum { OUTPUT_LINE_BYTES = 512 };

struct output_stream {
	int fd;
	size_t length;
	char line[OUTPUT_LINE_BYTES];
};

struct engine_output {
	struct output_stream streams[2];
	pthread_t thread;
	int is_open;
	_Atomic int is_closing;
	int has_failed_in_loader; /* A traceback went through the loading of the model. It may be read after closing. */
	uint64_t error_ns;
	char error[OUTPUT_LINE_BYTES]; /* It may be read after closing, and is empty if there was no recent error. */
};

/* The caller gives the two descriptors to the engine, and closes them. */
int engine_output_open(struct engine_output *o, int for_engine[2]);
/* It must follow, but only after the fork: the child would inherit the locks that its thread holds. */
void engine_output_start(struct engine_output *o);
void engine_output_close(struct engine_output *o);

#endif
