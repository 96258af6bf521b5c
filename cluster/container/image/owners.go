package image

import (
	"fmt"
	"slices"
	"strings"
)

// idMaps are the users and groups that exist in this process's user namespace.
type idMaps struct {
	users, groups idMap
	text          string // tells one mapping from another
}

type idMap []idRange

type idRange struct{ first, outside, count int64 }

// parseIDMaps reads /proc/self/uid_map and gid_map.
func parseIDMaps(users, groups string) idMaps {
	m := idMaps{users: parseIDMap(users), groups: parseIDMap(groups)}
	m.text = fmt.Sprint(m.users, m.groups)
	return m
}

func parseIDMap(text string) (m idMap) {
	for line := range strings.Lines(text) {
		var r idRange
		if _, err := fmt.Sscan(line, &r.first, &r.outside, &r.count); err == nil {
			m = append(m, r)
		}
	}
	return m
}

func (m idMaps) isUserNamespace() bool { return !slices.Equal(m.users, idMap{{0, 0, 1<<32 - 1}}) }

// xattrClass is the prefix of the extended attributes that overlayfs uses.
func (m idMaps) xattrClass() string {
	if m.isUserNamespace() {
		return "user."
	}
	return "trusted."
}

// orRoot returns id if it exists. An ordinary user often has only one ID, and nearly every image has a file of some
// other.
func (m idMap) orRoot(id int) int {
	if slices.ContainsFunc(m, func(r idRange) bool { return int64(id) >= r.first && int64(id) < r.first+r.count }) {
		return id
	}
	return 0
}
