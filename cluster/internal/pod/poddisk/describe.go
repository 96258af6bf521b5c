package poddisk

import "fmt"

// Unit is one of the two things that a file system can run out of.
type Unit struct {
	Of     func(Amount) int64
	Format func(int64) string
}

// The units.
var (
	Bytes  = Unit{func(a Amount) int64 { return a.Bytes }, FormatBytes}
	Inodes = Unit{func(a Amount) int64 { return a.Inodes }, func(n int64) string { return fmt.Sprint(n, " files") }}
)

// FormatBytes rounds for a message.
func FormatBytes(n int64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
	case n >= 1<<20:
		return fmt.Sprint(n>>20, " MiB")
	case n >= 1<<10 || n == 0:
		return fmt.Sprint(n>>10, " KiB")
	}
	return fmt.Sprint(n, " bytes")
}

// formatExcess does not round an amount to the limit that it exceeds.
func formatExcess(used, limit int64) string {
	if text := FormatBytes(used); text != FormatBytes(limit) {
		return text
	}
	return fmt.Sprint(used, " bytes")
}

// DescribeLargest names the largest part of a count in parentheses, after a space. It returns "" if there is none.
func (c *Count) DescribeLargest(unit Unit) string {
	var largest int64
	var place string
	consider := func(used Amount, name string) {
		if unit.Of(used) > largest {
			largest, place = unit.Of(used), name
		}
	}

	for _, container := range c.Containers {
		consider(container.Layer, "written by its container "+container.Name)
		consider(container.Logs, "in the log of its container "+container.Name)
	}
	for _, v := range c.Volumes {
		consider(v.Used, "in its volume "+v.Name)
	}

	if largest == 0 {
		return ""
	}

	return " (" + unit.Format(largest) + " " + place + ")"
}
