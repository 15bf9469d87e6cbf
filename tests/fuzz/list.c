/* Staged lists: refused, or every place is named once and lies in its segment; written into memory and undone, the
 * memory is as it was. The input is the list behind its magic; its length and check sum are put right here. */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "base/num.h"
#include "patch/device/apply.h"
#include "patch/device/list_impl.h"
#include "patch/fingerprint.h"

const char fuzz_name[] = "list";

enum { SEGMENTS = 3, SEGMENT_MAX = 256, LIST_MAX = 4096 };

static const uint64_t sizes[SEGMENTS] = {256, 17, 0};
static _Alignas(8) uint8_t list[LIST_MAX], memory[SEGMENTS][SEGMENT_MAX], before[SEGMENTS][SEGMENT_MAX];
static uint8_t named[SEGMENTS][2 * SEGMENT_MAX]; /* halves of bytes */

/* Marks the places of a run, one by one, and puts their old bits there. */
static void prepare_run(const struct gw_list_part *part)
{
	unsigned unit = gw_list_unit(part->width), halves = part->width ? 2 * part->width : 1;
	uint64_t place = gw_list_base(part);

	for (unsigned i = 0; i < part->count; i++) {
		const uint8_t *old = part->old_bits + (size_t)i * unit;
		uint64_t half;

		place += (uint64_t)gw_le16(part->gaps + 2 * i) * unit;
		half = part->width ? 2 * place : place;
		assert(half + halves <= 2 * sizes[part->segment]);
		for (unsigned h = 0; h < halves; h++)
			assert(!named[part->segment][half + h]++);
		if (part->width)
			memcpy(memory[part->segment] + place, old, part->width);
		else
			memory[part->segment][place / 2] =
				(uint8_t)((memory[part->segment][place / 2] & (place % 2 ? 0x0f : 0xf0)) |
					  old[0] << place % 2 * 4);
	}
}

static void write_and_undo(struct gw_list_header *h)
{
	struct gw_device cpu = gw_device_cpu();
	struct gw_list_found found;
	struct gw_dev_mem mem[SEGMENTS];

	for (uint32_t i = 0; i < SEGMENTS; i++)
		mem[i] = (struct gw_dev_mem){(uintptr_t)memory[i], sizes[i]};
	memcpy(before, memory, sizeof before);
	if (h->kept) { /* The CPU keeps no changes, so it would apply only a part of such a version. */
		assert(cpu.ops->check(cpu.dev, h, mem, SEGMENTS, &found));
		assert(cpu.ops->write(cpu.dev, h, mem, SEGMENTS, 1, &found));
		assert(!memcmp(before, memory, sizeof before));
		return;
	}
	assert(!cpu.ops->check(cpu.dev, h, mem, SEGMENTS, &found) && !found.neither_n && found.old_n == h->records);
	assert(!cpu.ops->write(cpu.dev, h, mem, SEGMENTS, GW_WRITE_NEW | GW_WRITE_SWAPS, &found) && !found.neither_n && found.new_n == h->records);
	assert(!cpu.ops->write(cpu.dev, h, mem, SEGMENTS, 0, &found) && !found.neither_n && found.old_n == h->records);
	assert(!memcmp(before, memory, sizeof before));
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_list_header *h = (struct gw_list_header *)list;

	if (n < sizeof *h - sizeof h->magic || n > LIST_MAX - sizeof h->magic)
		return 0;
	memcpy(h->magic, gw_list_magic, sizeof h->magic);
	memcpy(list + sizeof h->magic, p, n);
	n += sizeof h->magic;
	if (h->bytes < sizeof *h || h->bytes > n)
		h->bytes = n;
	h->check[0] = h->check[1] = 0;
	gw_print_run(h->check, 4, 0, h->magic, 2);
	gw_print_run(h->check, 4, 3, &h->kept, 17);
	gw_print_run(h->check, 4, 24, h + 1, (h->bytes - sizeof *h) / 4);
	if (gw_list_check(list, n, sizes, SEGMENTS, NULL))
		return 0;
	memset(named, 0, sizeof named);
	for (uint32_t i = 0; i < h->run_count; i++) {
		struct gw_list_part part;

		assert(!gw_list_part(h, i, &part));
		prepare_run(&part);
	}
	write_and_undo(h);
	for (int s = GW_LIST_BUILDING; s <= GW_LIST_UNDONE; s++)
		(void)gw_list_set_state(h, (enum gw_list_state)s);
	return 0;
}
