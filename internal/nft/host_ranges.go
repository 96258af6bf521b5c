package nft

import (
	"errors"
	"syscall"
)

// rangesFixedIn is the first Linux without CVE-2024-57947. Older ones may have the fix too, so only a trial tells.
var rangesFixedIn = KernelVersion{6, 11}

// mismatchesRanges reports whether the kernel has that bug: if the last field of an interval set has many more prefixes
// than the first, a key that matches one element in the other fields can match another in the last. The kernel looks
// for overlaps in the same way as it looks up packets, so it refuses ranges that have none.
func mismatchesRanges(netns string) bool {
	set := Set{Name: "ranges", Key: []Type{TypeMark, TypeProto, TypePort}, Interval: true}
	add := func(class uint32, first, last uint16) {
		at := func(port uint16) string {
			return string(Bytes(nil).BigEndian(class).Proto(syscall.IPPROTO_TCP).Port(port))
		}
		set.Elements = append(set.Elements, Element{Key: at(first), End: at(last)})
	}

	for class := range uint32(30) {
		add(class, 1, 65534) // 30 prefixes
	}

	add(30, 10, 11)
	add(30, 20, 21)
	err := TryPlan(netns, &Plan{Sets: []Set{set}})
	return errors.Is(err, syscall.EEXIST) || errors.Is(err, syscall.ENOTEMPTY)
}
