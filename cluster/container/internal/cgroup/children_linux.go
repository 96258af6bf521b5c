package cgroup

import (
	"os"
	"slices"
)

// Children returns the names of the cgroups within p, in any hierarchy.
func (p Path) Children() (names []string) {
	for _, hierarchy := range hierarchies() {
		entries, _ := os.ReadDir(string(p.in(hierarchy))) // p may be missing
		for _, entry := range entries {
			if entry.IsDir() {
				names = append(names, entry.Name())
			}
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}
