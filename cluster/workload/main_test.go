package workload

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	m.Run()
}
