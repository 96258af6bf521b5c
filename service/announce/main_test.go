package announce

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }
