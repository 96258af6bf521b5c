package datadir

import (
	"encoding/hex"
	"strings"
)

// Survivor names the node from which a cluster is to be recovered. The recovered cluster has a new ID, so a Survivor
// applies only once.
type Survivor struct {
	Name    string
	Cluster ClusterID
}

func (s Survivor) String() string { return s.Name + "@" + s.Cluster.String() }

// ParseSurvivor is the inverse of [Survivor.String].
func ParseSurvivor(text string) (_ Survivor, ok bool) {
	name, digits, _ := strings.Cut(text, "@")
	id, err := hex.DecodeString(digits)
	if err != nil || len(id) != len(ClusterID{}) || ClusterID(id).IsZero() || CheckNodeName(name) != "" {
		return Survivor{}, false
	}
	return Survivor{name, ClusterID(id)}, true
}
