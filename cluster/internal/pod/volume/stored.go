package volume

import (
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Stored is the data of a claim on this machine.
type Stored struct {
	Key     string // the claim's
	Path    string // its directory or its image, which may not exist
	Size    int64  // what the claim has asked for, in bytes
	IsImage bool
}

// ListStored returns the claims and the built-in volumes of this node, also those that no pod uses. It adds the claims
// among keys that are bound to a path on a disk of the machine.
func (v *Volumes) ListStored(keys []string) map[string]Stored {
	all := map[string]Stored{}
	addVolume := func(key string, pv workload.PersistentVolume) {
		s := Stored{Key: key, Path: v.persistent.dirOf(pv), Size: pv.Size, IsImage: pv.Driver == workload.LoopDriver}
		if s.IsImage {
			s.Path = v.persistent.local(pv.Handle).image()
		}
		if key != "" && s.Path != "" && (pv.Path == "" || !remotefs.Has(pv.Path)) {
			all[key] = s
		}
	}

	// A released volume may name a claim that has been made anew, so what pods use comes later.
	for _, row := range v.persistent.own.All() {
		addVolume(row.Value.Status.Claim, row.Value)
	}
	for _, key := range keys {
		if pv, bound := v.persistent.OfClaim(key); bound {
			addVolume(key, pv)
		}
	}
	for key, row := range v.claims.All() {
		all[key] = Stored{Key: key, Path: v.dirOfKey(key), Size: row.Value.Size}
	}

	return all
}
