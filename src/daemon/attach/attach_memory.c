/* A rank's segments: memfds are mapped as they come; GPU memory is opened when the weights are proven, on a worker, as a
 * context takes its time; what is the engine side's own is read through it. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "daemon/attach/attach_inside.h"
#include "daemon/attach/reader.h"
#include "gpu/cuda.h"

static const uint64_t segment_max = 1ull << 46;

static int room(struct gw_attach_conn *c)
{
	uint32_t cap = c->segment_cap ? c->segment_cap * 2 : 8;
	struct gw_attach_segment *s;
	struct gw_dev_mem *m;

	if (c->segment_n < c->segment_cap)
		return 0;
	s = reallocarray(c->segments, cap, sizeof *s);
	if (s)
		c->segments = s;
	m = reallocarray(c->mem, cap, sizeof *m);
	if (m)
		c->mem = m;
	if (!s || !m)
		return GW_ENOMEM;
	c->segment_cap = cap;
	return 0;
}

/* The same memory under two numbers would hide from the plan that tensors lie over each other. */
static int check_new(const struct gw_attach_conn *c, int fd, struct gw_attach_segment *s, struct gw_diag *why)
{
	struct stat st;

	if (fstat(fd, &st))
		return gw_err_from_errno(errno);
	s->device = st.st_dev;
	s->inode = st.st_ino;
	for (const struct gw_attach_segment *o = c->segments; o < s; o++)
		if (o->shm.p && o->device == s->device && o->inode == s->inode)
			return gw_diag_set(why, GW_EDUPLICATE, "the same memfd is already used by segment %zu",
					   (size_t)(o - c->segments));
	return 0;
}

static int map_memfd(struct gw_attach_conn *c, const struct gw_m_eng_segment *m, int fd, struct gw_attach_segment *s,
		     struct gw_diag *why)
{
	uint64_t bytes;
	int err = gw_memfd_check(fd, GW_SEAL_SIZE, segment_max, &bytes, why);

	if (!err && bytes < m->bytes)
		err = gw_diag_set(why, GW_ETRUNC, "the memfd has only %llu of the declared %llu bytes",
				  (unsigned long long)bytes,
				  (unsigned long long)m->bytes);
	if (!err)
		err = check_new(c, fd, s, why);
	if (!err)
		err = gw_shm_map(fd, m->bytes, !gw_decl_info(c->decl)->in_process, &s->shm);
	return err;
}

static int add_part(const struct gw_m_eng_segment *m, const int *fds, size_t nfds, struct gw_attach_segment *s)
{
	struct gw_share part = {.kind = (enum gw_share_kind)m->kind, .fd = -1, .offset = m->offset,
				.allocation = m->allocation, .bytes = m->bytes};
	struct gw_share *v = reallocarray(s->parts, s->part_n + 1, sizeof *v);

	if (!v)
		return GW_ENOMEM;
	s->parts = v;
	memcpy(part.device, m->device, sizeof part.device);
	if (m->handle.n)
		memcpy(part.handle, m->handle.p, sizeof part.handle);
	if (nfds) {
		part.fd = fcntl(fds[0], F_DUPFD_CLOEXEC, 0);
		if (part.fd < 0)
			return GW_ELIMIT;
	}
	v[s->part_n++] = part;
	return 0;
}

static void drop_parts(struct gw_attach_segment *s)
{
	for (uint32_t i = 0; i < s->part_n; i++)
		if (s->parts[i].fd >= 0)
			(void)close(s->parts[i].fd);
	free(s->parts);
	s->parts = NULL;
	s->part_n = 0;
}

int gw_attach_memory_add(struct gw_attach_conn *c, const struct gw_m_eng_segment *m, const int *fds, size_t nfds,
			 struct gw_diag *why)
{
	int by_descriptor = m->kind == GW_SHARE_MEMFD || m->kind == GW_SHARE_CUDA_FD;
	struct gw_attach_segment *s;
	int err = gw_decl_segment(c->decl, m, why);

	if (err)
		return err;
	if (nfds != (by_descriptor ? 1 : 0))
		return gw_diag_set(why, GW_EINVAL,
				   "segment %u of kind %u came with the wrong number of file descriptors (%zu)",
				   m->id, m->kind, nfds);
	err = room(c);
	if (err)
		return err;
	s = &c->segments[m->id];
	if (m->id == c->segment_n) {
		memset(s, 0, sizeof *s);
		c->mem[c->segment_n++] = (struct gw_dev_mem){0, 0};
	}
	if (m->kind == GW_SHARE_MEMFD)
		err = map_memfd(c, m, fds[0], s, why);
	else if (m->kind != GW_SHARE_OWN)
		err = add_part(m, fds, nfds, s);
	if (err)
		return gw_diag_wrap(why, err, "segment %u", m->id);
	c->mem[m->id].addr = (uintptr_t)s->shm.p;
	c->mem[m->id].bytes += m->bytes;
	return 0;
}

int gw_attach_memory_ask(struct gw_attach_conn *c, struct gw_device *dev)
{
	struct gw_msg m = {.type = GW_MSG_eng_reader, .u.eng_reader.gpu_memory = c->a->cfg.gpu_memory};
	int fds[2], err;

	*dev = gw_device_cpu();
	if (gw_decl_info(c->decl)->kind != GW_SHARE_OWN)
		return 0;
	err = gw_reader_new(&c->dev, gw_decl_info(c->decl)->batches, fds, &m.u.eng_reader.bytes);
	if (err)
		return err;
	*dev = c->dev;
	err = gw_peer_send(c->peer, &m, fds, 2);
	(void)close(fds[0]);
	(void)close(fds[1]);
	return err;
}

/* As check_new, where the driver opens the same memory at the same place. */
static int check_apart(const struct gw_attach_conn *c, uint32_t i, struct gw_diag *why)
{
	for (uint32_t k = 0; k < i; k++)
		if (c->mem[i].addr < c->mem[k].addr + c->mem[k].bytes && c->mem[k].addr < c->mem[i].addr + c->mem[i].bytes)
			return gw_diag_set(why, GW_EDUPLICATE, "it overlaps segment %u", k);
	return 0;
}

/* Where the device is missing, full or fails its self-test, nobody lied: the engine side may come again and read for
 * itself. */
static int open_all(struct gw_attach_conn *c, struct gw_diag *why)
{
	int err = gw_cuda_share.open(&c->dev, gw_decl_info(c->decl)->gpu, why);

	if (err)
		return GW_EIMPORT;
	gw_cuda_limit(c->dev, c->a->cfg.gpu_memory);
	for (uint32_t i = 0; !err && i < c->segment_n; i++) {
		struct gw_attach_segment *s = &c->segments[i];

		err = gw_cuda_share.take(c->dev.dev, s->parts, s->part_n, &s->taken, why);
		if (!err) {
			c->mem[i] = s->taken.mem;
			drop_parts(s);
			err = check_apart(c, i, why);
		}
		if (err)
			return gw_diag_wrap(why, err, "segment %u", i);
	}
	return 0;
}

int gw_attach_memory_open(struct gw_attach_conn *c, struct gw_device *dev, struct gw_refusal *no)
{
	enum gw_share_kind kind = gw_decl_info(c->decl)->kind;
	struct gw_diag why = {""};
	int err;

	if (c->dev.ops || (kind != GW_SHARE_CUDA_IPC && kind != GW_SHARE_CUDA_FD))
		return 0;
	if (gw_cu_fault())
		return gw_refuse(no, GW_EIMPORT, NULL,
				 "rank %u: the daemon cannot use GPUs until it is restarted, because of an earlier %s",
				 c->rank, gw_cu_fault());
	err = open_all(c, &why);
	if (err)
		return gw_refuse(no, err, NULL, "rank %u: %s", c->rank, why.text[0] ? why.text : gw_err_text(err));
	*dev = c->dev;
	return 0;
}

void gw_attach_memory_lost(struct gw_attach_conn *c)
{
	if (c->dev.ops && gw_decl_info(c->decl)->kind == GW_SHARE_OWN)
		gw_reader_end(&c->dev);
}

void gw_attach_memory_free(struct gw_attach_conn *c)
{
	for (uint32_t i = 0; i < c->segment_n; i++) {
		gw_shm_unmap(&c->segments[i].shm);
		drop_parts(&c->segments[i]);
		if (c->segments[i].taken.bytes)
			gw_cuda_share.drop(c->dev.dev, &c->segments[i].taken);
	}
	if (c->dev.ops)
		c->dev.ops->close(c->dev.dev);
	free(c->segments);
	free(c->mem);
}
