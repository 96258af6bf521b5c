package workload

import (
	"encoding/json"
	"errors"
)

// FromManifest converts a Kubernetes manifest.
func FromManifest(json.RawMessage) (Set, error) { return Set{}, errors.ErrUnsupported }

func manifestOwner() Owner[json.RawMessage] {
	return Owner[json.RawMessage]{Prefix: manifestPrefix, Set: FromManifest}
}
