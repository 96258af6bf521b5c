package schema

import (
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore"
)

// TooOldError returns the error for a running node of v0.4.0 or earlier, which would ignore security settings.
func TooOldError(node string) error {
	return fmt.Errorf("cluster: %s runs a release that is too old to run beside this one; "+
		"stop all nodes of that release, and start them with the new program: %w", node, raftstore.ErrVersion)
}
