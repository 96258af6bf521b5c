package feed

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	m.Run()
}
