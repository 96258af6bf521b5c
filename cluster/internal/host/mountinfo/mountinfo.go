// Package mountinfo reads the mounts of a process from Linux's /proc.
package mountinfo

import (
	"os"
	"slices"
	"strconv"
	"strings"
)

// Mount is one line of /proc/PID/mountinfo, without the kernel's escapes.
type Mount struct {
	ID     uint64 // as statx reports it
	Device string // "major:minor"
	Root   string // the directory of the file system that is mounted
	Point  string // where it is mounted, from the root of the process
	Type   string
	Source string // may be empty

	IsShared  bool // mounts below it reach its peers, and theirs reach it
	HasMaster bool // the mounts below another mount reach it

	options string // of the file system, with escapes
}

// Option returns the value of an option of the file system, or "".
func (m Mount) Option(name string) string {
	for option := range strings.SplitSeq(m.options, ",") {
		if key, value, _ := strings.Cut(option, "="); key == name {
			return unescape(value)
		}
	}
	return ""
}

// ReadOwn returns the mounts of this process, in the kernel's order.
func ReadOwn() ([]Mount, error) { return readProcess("self") }

// Read is [ReadOwn] for another process.
func Read(pid int) ([]Mount, error) { return readProcess(strconv.Itoa(pid)) }

func readProcess(name string) ([]Mount, error) {
	text, err := os.ReadFile("/proc/" + name + "/mountinfo")
	if err != nil {
		return nil, err
	}
	return Parse(string(text)), nil
}

// Find returns the mount that has a directory. A later mount covers the earlier ones at and below its point.
func Find(mounts []Mount, dir string) (found Mount) {
	for _, m := range mounts {
		isAbove := strings.HasPrefix(dir+"/", strings.TrimSuffix(m.Point, "/")+"/")
		if isAbove && (m.Point != "/" || len(found.Point) <= 1) { // the root may be listed after what is mounted in it
			found = m
		}
	}
	return found
}

// Parse returns the mounts in the text of a mountinfo file. It skips malformed lines.
func Parse(text string) (mounts []Mount) {
	for line := range strings.SplitSeq(text, "\n") {
		if m, ok := parseLine(line); ok {
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// parseLine reads "ID PARENT DEVICE ROOT POINT FLAGS [TAG...] - TYPE SOURCE OPTIONS".
func parseLine(line string) (_ Mount, ok bool) {
	const firstTag = 6

	// strings.Fields would drop an empty source, and split a path at a no-break space, which has no escape.
	before, after, _ := strings.Cut(line, " - ")
	mount, system := strings.Split(before, " "), strings.SplitN(after, " ", 3)
	if len(mount) < firstTag || len(system) < 3 {
		return Mount{}, false
	}

	id, err := strconv.ParseUint(mount[0], 10, 64)
	if err != nil {
		return Mount{}, false
	}

	hasTag := func(prefix string) bool {
		return slices.ContainsFunc(mount[firstTag:], func(tag string) bool { return strings.HasPrefix(tag, prefix) })
	}

	return Mount{
		ID:        id,
		Device:    mount[2],
		Root:      unescape(mount[3]),
		Point:     unescape(mount[4]),
		Type:      unescape(system[0]),
		Source:    unescape(system[1]),
		IsShared:  hasTag("shared:"),
		HasMaster: hasTag("master:"),
		options:   system[2],
	}, true
}

// escapes has all bytes that the kernel escapes in some field.
var escapes = strings.NewReplacer(
	`\011`, "\t", `\012`, "\n", `\040`, " ", `\043`, "#", `\054`, ",", `\075`, "=", `\134`, `\`,
)

func unescape(field string) string {
	if !strings.Contains(field, `\`) { // which saves a copy
		return field
	}
	return escapes.Replace(field)
}
