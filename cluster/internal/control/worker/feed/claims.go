package feed

import (
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

// UsesClaim reports whether a pod on a node that has not finished names the claim with that key.
func (x *Index) UsesClaim(node, key string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for p := range x.runningOn(node) {
		if slices.Contains(p.names, schema.Claims+key) {
			return true
		}
	}
	return false
}
