package runnertest_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
)

func TestGoroutinesKeepTheContract(t *testing.T) {
	runnertest.Run(t, runnertest.Config{Run: runner.Goroutines{"sh": runnertest.Act}.Run, InProcess: true})
}
