package cgroup

import (
	"fmt"
	"math"
	"os"
	"slices"
)

// Exists reports whether the cgroup is there, in a hierarchy with one of the Controllers.
func (p Path) Exists() bool {
	return p != "" && slices.ContainsFunc(p.Controllers(), func(c string) bool { return p.Has(c, "cgroup.procs") })
}

// MemoryLimit returns the limit in bytes, which the kernel has rounded down to pages. It returns 0 for none.
func (p Path) MemoryLimit() int64 {
	if Unified() {
		return p.in("memory").Sum("memory.max")
	}
	if limit := p.in("memory").Sum("memory.limit_in_bytes"); limit < math.MaxInt64/2 {
		return limit
	}
	return 0
}

// HasMemoryLimit reports whether setting that limit would change nothing.
func (p Path) HasMemoryLimit(bytes int64) bool {
	return p.MemoryLimit() == bytes-bytes%int64(os.Getpagesize())
}

// CheckMemoryLimit refuses a lower limit than the present one, unless the cgroup uses less. Version 2 would accept the
// limit, and kill a process. The error does not say how much is in use, so it stays the same from one try to the next.
func (p Path) CheckMemoryLimit(bytes int64) error {
	present := p.MemoryLimit()
	if isLower := bytes > 0 && (present == 0 || bytes < present); isLower && p.Memory() >= bytes {
		return fmt.Errorf("it uses more memory than the new limit of %d bytes", bytes)
	}
	return nil
}

// Resize changes the CPU and the memory of a cgroup that a container runtime has made. oldWeight is the Weight that the
// cgroup has. Unlike Limit, Resize makes no cgroup.
func (p Path) Resize(l Limits, oldWeight int64) error {
	controllers := p.Controllers()
	if slices.Contains(controllers, "memory") && l.Memory > 0 {
		if err := p.resizeMemory(l); err != nil {
			return err
		}
	}

	if slices.Contains(controllers, "cpu") {
		if err := p.resizeCPU(l, oldWeight); err != nil {
			return fmt.Errorf("limiting its CPU: %w", err)
		}
	}

	return nil
}

func (p Path) resizeMemory(l Limits) error {
	if err := p.CheckMemoryLimit(l.Memory); err != nil {
		return err
	}

	dir := p.in("memory")
	err := limitMemory(dir, l)
	if err == nil && dir.Has("memory.oom.group") && !l.SingleProcessOOMKill { // as at a start with a limit
		err = dir.Write("memory.oom.group", "1")
	}
	if err != nil {
		return fmt.Errorf("limiting its memory: %w", err)
	}

	return nil
}

// resizeCPU keeps to the scale of weights that the runtime uses on version 2, which the other containers have too.
func (p Path) resizeCPU(l Limits, oldWeight int64) error {
	dir := p.in("cpu")
	if !Unified() {
		return limitCPU(dir, l)
	}

	convert := curvedWeight
	if had := Shares(oldWeight); dir.Sum("cpu.weight") == linearWeight(had) && linearWeight(had) != curvedWeight(had) {
		convert = linearWeight
	}

	if err := dir.Write("cpu.weight", fmt.Sprint(convert(Shares(l.Weight)))); err != nil {
		return err
	}

	l.Weight = -1
	return limitCPU(dir, l)
}

// linearWeight is how older runtimes turn shares into a weight: it maps the one range onto the other.
func linearWeight(shares uint64) int64 { return int64(1 + (shares-2)*9999/262142) }

// curvedWeight is how newer runtimes do it: the logarithms lie on the parabola through the ends and the defaults of
// both ranges.
func curvedWeight(shares uint64) int64 {
	x := math.Log2(float64(shares))
	return min(int64(math.Ceil(math.Pow(10, (x-1)*(x+126)/612))), 10_000)
}
