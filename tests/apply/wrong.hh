/*
 * Makes the test driver (driver.h) go wrong in the way that FAKE_CUDA_WRONG names. It is read at every call.
 *
 *   module                  The kernels do not load.
 *   fault                   Every kernel ends with an illegal address.
 *   write, check, decode    That kernel's result differs in one bit.
 *   print/W, print_columns/W, print_layout/W, gather/W, gather_layout/W
 *                           The same, only for elements of W bytes (units, for print_columns).
 *   halves                  The write kernel skips its second launch, which is for half bytes.
 *   hot, flips, parts       The decoder ignores hot elements or flips, or the gather of a tile's later parts is lost.
 *   versions                The decoder does not keep a tile's result for its next version.
 *   rounds, endless         The decoder loses a tile's open run between two rounds, or never ends a tile.
 *   gather_many             That kernel does nothing. The other faults of gathers affect it too.
 *   sum_kept, check_kept, write_kept, kept_halves
 *                           As for lists, but in the kernels for kept changes.
 *   find, peaks             The first entry, or the first peak, differs in one bit.
 */
#ifndef GW_TESTS_WRONG_H
#define GW_TESTS_WRONG_H

static bool is_wrong(const std::string &what)
{
	const char *wrong = getenv("FAKE_CUDA_WRONG");

	return wrong && what == wrong;
}

template <class T> static T argument(void **arguments, size_t i)
{
	T v;

	memcpy(&v, arguments[i], sizeof v);
	return v;
}

using kernel_run = std::function<void()>;

static kernel_run flipping(const kernel_run &kernel, uint64_t at)
{
	return [=] {
		kernel();
		*(uint8_t *)at ^= 1;
	};
}

static kernel_run spoilt_write(const kernel_run &kernel, void **arguments)
{
	const auto list = argument<gw_kernel_list>(arguments, 0);
	const int second = argument<int>(arguments, 2);

	if (is_wrong("halves") && second)
		return [] {};
	if (!is_wrong("write") || second)
		return kernel;
	return [=] { /* a stray store, which the check after the write does not see */
		     const gw_dev_mem *segment = (const gw_dev_mem *)list.mem;

		     flipping(kernel, segment->addr + segment->bytes / 2)();
	};
}

/* Both kernels of a round come here. */
static kernel_run spoilt_decode(const kernel_run &kernel, const gw_kernel_decoding &d)
{
	const bool hot = is_wrong("hot"), flips = is_wrong("flips"), versions = is_wrong("versions");
	const bool result = is_wrong("decode"), forgets = is_wrong("rounds");

	if (is_wrong("endless"))
		return [] {};
	return [=] {
		const uint32_t count = d.chains[d.chain_count];
		const bool was_done = d.out.made->ended == count;

		for (auto *t = const_cast<gw_kernel_tile *>(d.tiles); t < d.tiles + count; t++) {
			t->hot_count = hot ? 0 : t->hot_count;
			t->is_copy = versions ? 0 : t->is_copy;
			t->flips = flips ? 0 : t->flips;
		}
		kernel();
		for (uint32_t i = 0; forgets && i < d.slot_count; i++)
			slot_at(d, i)->walk.run_count = 0;
		if (result && !was_done && d.out.made->ended == count)
			d.out.list[2] ^= 1;
	};
}

static kernel_run spoilt_gathers(const kernel_run &kernel, gw_kernel_gathering *all, uint64_t n)
{
	return [=] {
		for (gw_kernel_gathering *g = all; g < all + n; g++)
			if (is_wrong("gather_many") || (is_wrong("parts") && g->to.pitch != g->w.cols))
				g->to.n = 0;
		kernel();
		for (const gw_kernel_gathering *g = all; g < all + n; g++)
			if (is_wrong((g->layout ? "gather_layout/" : "gather/") +
				     std::to_string(g->w.unit_width * g->w.units)))
				*(uint8_t *)g->to.out ^= 1;
	};
}

static kernel_run spoilt_write_kept(const kernel_run &kernel, void **arguments)
{
	const auto blocks = argument<gw_kernel_blocks>(arguments, 0);
	const int second = argument<int>(arguments, 2);

	if (is_wrong("kept_halves") && second)
		return [] {};
	if (!is_wrong("write_kept") || second)
		return kernel;
	return [=] { /* a stray store */
		     const gw_kernel_kept *first = (const gw_kernel_kept *)blocks.all + blocks.count - 1;
		     const gw_kernel_kept_tile *tile = (const gw_kernel_kept_tile *)first->tiles;

		     flipping(kernel, ((const gw_kernel_piece *)tile->pieces)->from)();
	};
}

static kernel_run spoilt(const char *symbol, const kernel_run &kernel, void **arguments)
{
	const std::string name = symbol + strlen("gw_kernel_");

	if (is_wrong("fault"))
		return [] { fake.sticky = ILLEGAL_ADDRESS; };
	if (name == "write")
		return spoilt_write(kernel, arguments);
	if (name == "survey" || name == "decode")
		return spoilt_decode(kernel, argument<gw_kernel_decoding>(arguments, 0));
	if (name == "gather_many")
		return spoilt_gathers(kernel, argument<gw_kernel_gathering *>(arguments, 0),
				      argument<uint64_t>(arguments, 1));
	if (name == "write_kept")
		return spoilt_write_kept(kernel, arguments);
	if (name == "find" || name == "peaks") {
		const auto f = argument<gw_kernel_finding>(arguments, 0);

		return is_wrong(name) ? flipping(kernel, name == "find" ? f.entries
									: f.sums + offsetof(gw_kernel_band_sums, peak))
				      : kernel;
	}
	if (name == "sum_kept") /* A second flip would undo the first. */
		return is_wrong(name) && !argument<gw_kernel_kept>(arguments, 0).list.skipped
			       ? flipping(kernel, argument<uint64_t>(arguments, 3))
			       : kernel;
	if (name == "check" || name == "check_kept")
		return is_wrong(name) ? flipping(kernel, argument<uint64_t>(arguments, 1)) : kernel;

	const auto w = argument<gw_kernel_window>(arguments, 0);
	const size_t last = (name.find("print") == 0 ? 2 : 1) + (name.find("layout") != std::string::npos);

	if (name == "gather" && is_wrong("parts") && argument<gw_kernel_target>(arguments, 1).pitch != w.cols)
		return [] {};
	if (is_wrong(name + "/" + std::to_string(w.unit_width * w.units)))
		return flipping(kernel, argument<uint64_t>(arguments, last)); /* A gather's target begins with `out`. */
	return kernel;
}

#endif
