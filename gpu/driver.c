#include "gpu/driver.h"

#include <dlfcn.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "gpu/cuda.h"

/* --- versions --- */

void gw_cu_versions(const struct gw_cu_driver *d, struct gw_diag *text)
{
	int has = 0, built = gw_gpu_image_cuda;

	if (d->driver_version)
		(void)d->driver_version(&has);
	(void)snprintf(text->text, sizeof text->text,
		       "the driver supports CUDA %d.%d, and Godwit's kernels were compiled with CUDA %d.%d", has / 1000,
		       has % 1000 / 10, built / 1000, built % 1000 / 10);
}

/* Machine code loads on all drivers of its compiler's major release, which NVIDIA calls minor version compatibility. */
int gw_cu_check_version(const struct gw_cu_driver *d, struct gw_diag *why)
{
	struct gw_diag versions;
	int has;

	if (!d->driver_version || d->driver_version(&has) || has / 1000 >= gw_gpu_image_cuda / 1000)
		return 0;
	gw_cu_versions(d, &versions);
	return gw_diag_set(why, GW_EUNSUP, "CUDA: the driver is too old: %s; install a driver for CUDA %d.0 or later",
			   versions.text, gw_gpu_image_cuda / 1000);
}

/* --- errors --- */

static const char *_Atomic fault;

int gw_cu_is_unsupported(int result)
{
#define X(number, name) case number:
	switch (result) {
		GW_CU_UNSUPPORTED(X)
		return 1;
	default: return 0;
	}
#undef X
}

void gw_cu_note(int result)
{
	const char *none = NULL;

#define X(number, name)                                                                                                \
	if (result == number)                                                                                          \
		(void)atomic_compare_exchange_strong(&fault, &none, #name);
	GW_CU_STICKY(X)
#undef X
}

const char *gw_cu_fault(void)
{
	return atomic_load(&fault);
}

/* --- loading --- */

int gw_cu_driver_load(struct gw_cu_driver *d, const char *soname, struct gw_diag *why)
{
	static const char *const symbols[] = {
#define X(name, symbol, arguments) symbol,
		GW_CU_FUNCTIONS(X)
#undef X
	};
	void **const slots[] = {
#define X(name, symbol, arguments) (void **)&d->name,
		GW_CU_FUNCTIONS(X)
#undef X
	};

	memset(d, 0, sizeof *d);
	d->library = dlopen(soname, RTLD_NOW | RTLD_LOCAL);
	if (!d->library)
		return gw_diag_set(why, GW_EUNSUP,
				   "CUDA: no driver is installed on this host, or it cannot be loaded (%s)", dlerror());
	for (size_t i = 0; i < sizeof slots / sizeof slots[0]; i++) {
		void *f = dlsym(d->library, symbols[i]);

		if (!f) {
			struct gw_diag versions;

			gw_cu_versions(d, &versions);
			gw_cu_driver_unload(d);
			return gw_diag_set(why, GW_EUNSUP, "CUDA: the driver is too old: it lacks the function %s; %s",
					   symbols[i], versions.text);
		}
		memcpy(slots[i], &f, sizeof f);
	}
	return 0;
}

void gw_cu_driver_unload(struct gw_cu_driver *d)
{
	if (d->library)
		dlclose(d->library);
	d->library = NULL;
}
