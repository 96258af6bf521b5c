package state

import (
	"encoding/json"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
)

// openAdmissionKinds has the kinds by which Kubernetes completes and checks new pods. They are only stored, so what
// they ask for is unread.
func openAdmissionKinds(f tableFactory) []Kind {
	rows := newTable(f, workload.Prefix+"admission/",
		func(*raftstore.Tx, string, *json.RawMessage, *json.RawMessage) error { return nil })
	return []Kind{
		f.newKind("scheduling.k8s.io/v1", "PriorityClass", false, storeAsWritten(rows, checkPriorityClass)),
		f.newKind("v1", "LimitRange", true, storeAsWritten(rows, checkLimitRange)),
	}
}

func checkPriorityClass(data json.RawMessage) ([]string, error) {
	var m struct {
		manifest.TypeMeta
		Metadata         manifest.Meta `json:"metadata"`
		Value            int32         `json:"value"`
		GlobalDefault    bool          `json:"globalDefault"`
		PreemptionPolicy string        `json:"preemptionPolicy"`
		Description      string        `json:"description"`
	}

	errs, unread := decodeObject("PriorityClass", data, &m, &m.Metadata)
	errs.Check("metadata.name", manifest.DNSSubdomain(m.Metadata.Name))
	for path, asks := range map[string]bool{
		"value":            m.Value != 0,
		"globalDefault":    m.GlobalDefault,
		"preemptionPolicy": m.PreemptionPolicy == "Never",
	} {
		if asks {
			unread = append(unread, path)
		}
	}

	slices.Sort(unread)
	return unread, errs.Err()
}

func checkLimitRange(data json.RawMessage) ([]string, error) {
	var m struct {
		manifest.TypeMeta
		Metadata manifest.Meta `json:"metadata"`
		Spec     struct {
			Limits []manifest.Unread `json:"limits"`
		} `json:"spec"`
	}

	errs, unread := decodeObject("LimitRange", data, &m, &m.Metadata)
	checkNames(errs, &m.Metadata)
	if len(m.Spec.Limits) > 0 {
		unread = append(unread, "spec.limits")
	}

	slices.Sort(unread)
	return unread, errs.Err()
}
