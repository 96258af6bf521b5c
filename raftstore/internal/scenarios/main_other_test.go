//go:build !unix

package scenarios

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

// On Unix, TestMain is in process_node_test.go.
func TestMain(m *testing.M) { leak.Main(m) }
