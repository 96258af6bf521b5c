package pressure

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
)

// Measure returns the room of this machine, with the disk that dir is on or will be made on.
func Measure(dir string) Room {
	room := measureMemory(readFile)
	room.PIDs, room.PIDsFree = measurePIDs(readFile)
	for dir, _ = filepath.Abs(dir); !measureDisk(dir, &room) && filepath.Dir(dir) != dir; {
		dir = filepath.Dir(dir)
	}
	return room
}

func readFile(path string) string {
	text, _ := os.ReadFile(path) // only Linux has these
	return string(text)
}

// measureMemory takes the limit of a container if that is nearer than the machine's. Files that the kernel can drop
// count as free.
func measureMemory(read func(path string) string) (room Room) {
	meminfo := read("/proc/meminfo")
	if free := numberAfter(meminfo, "MemAvailable:"); free >= 0 {
		room.MemoryBytes, room.MemoryFreeBytes = numberAfter(meminfo, "MemTotal:")<<10, free<<10
		room.MemoryFreeBytes = min(room.MemoryFreeBytes+measureZFSCache(read), room.MemoryBytes)
	}

	for _, c := range []struct{ dir, limit, used, active, inactive string }{
		{"/sys/fs/cgroup/", "memory.max", "memory.current", "active_file", "inactive_file"},
		{"/sys/fs/cgroup/memory/", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_active_file", "total_inactive_file"},
	} {
		if limit := parseNumber(read(c.dir + c.limit)); limit > 0 && limit < room.MemoryBytes {
			stat := read(c.dir + "memory.stat")
			used := parseNumber(read(c.dir+c.used)) - numberAfter(stat, c.active) - numberAfter(stat, c.inactive)
			room.MemoryBytes, room.MemoryFreeBytes = limit, min(room.MemoryFreeBytes, max(limit-used, 0))
		}
	}

	return room
}

// measureZFSCache returns the bytes that ZFS gives back when memory is short, which MemAvailable lacks. The cache does
// not shrink below its minimum, nor by what is still to be written.
func measureZFSCache(read func(path string) string) int64 {
	stats := map[string]int64{}
	for line := range strings.Lines(read("/proc/spl/kstat/zfs/arcstats")) {
		if fields := strings.Fields(line); len(fields) == 3 { // name, type and value
			stats[fields[0]] = parseNumber(fields[2])
		}
	}
	return max(stats["size"]-max(stats["c_min"], stats["anon_size"]), 0)
}

// numberAfter returns -1 if there is none, as parseNumber does.
func numberAfter(text, word string) int64 {
	words := strings.Fields(text)
	if i := slices.Index(words, word); i >= 0 && i+1 < len(words) {
		return parseNumber(words[i+1])
	}
	return -1
}

func parseNumber(text string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// measureDisk reports whether dir is on a disk whose size is known.
func measureDisk(dir string, room *Room) bool {
	size, free, _ := poddisk.MeasureDisk(dir)
	room.DiskBytes, room.DiskFreeBytes = size.Bytes, free.Bytes
	room.Inodes, room.InodesFree = size.Inodes, free.Inodes
	return size != poddisk.Amount{}
}
