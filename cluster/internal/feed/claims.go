package feed

import (
	"slices"
	"strings"
)

// UsesClaim reports whether a pod on a node that has not finished names the claim with that key.
func (x *Index) UsesClaim(node, key string) bool {
	namespace, name, _ := strings.Cut(key, "/")
	x.mu.Lock()
	defer x.mu.Unlock()
	for p := range x.runningOn(node) {
		if p.Namespace == namespace && slices.Contains(p.Claims, name) {
			return true
		}
	}
	return false
}
