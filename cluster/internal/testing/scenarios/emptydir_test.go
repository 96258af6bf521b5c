package scenarios

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var scratchVolume = []workload.Volume{{Name: "scratch"}}

func isRemoved(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

func TestEmptyDirOutlastsRestartsAndGoesWhenThePodFinishes(t *testing.T) {
	files := make(chan string, 1)
	failOnce := func(_ context.Context, r cluster.Running) error {
		file := filepath.Join(r.VolumeDirs["scratch"], "data")
		if isRemoved(file) {
			return errors.Join(os.WriteFile(file, nil, 0o600), exitCode(1))
		}

		files <- file
		_, err := io.WriteString(r.Log, "done\n")
		return err
	}

	onOneNode(t, cluster.Config{Run: failOnce}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Restart: workload.OnFailure, Volumes: scratchVolume}))(t)
		s.within(time.Minute, "it succeeds", func() bool { return s.pod(n, "default/a").Finished() })

		file := <-files
		if !isRemoved(file) {
			t.Errorf("%s is still there", file)
		}

		log := must(n.Logs(s.ctx, "default/a", cluster.LogOptions{}))(t)
		text := must(io.ReadAll(log))(t)
		check(t, log.Close())
		if string(text) != "done\n" {
			t.Errorf("the log is %q", text)
		}

		// An earlier version of the program has left the volume.
		check(t, n.Close())
		check(t, os.MkdirAll(filepath.Dir(file), 0o700))
		check(t, os.WriteFile(file, nil, 0o600))
		must(s.Start("n1"))(t)
		s.within(time.Minute, "the next program removes it", func() bool { return isRemoved(file) })
	})
}

func TestEvictionFreesAnEmptyDirWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	onSmallMachines(t, 3, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		s.rollOut(n, "default/a", workload.Set{Replicas: 1, Pod: workload.Pod{Volumes: scratchVolume}})
		r := s.runs()[0]
		s.Partition(r.Status.Node)

		file := filepath.Join(r.VolumeDirs["scratch"], "cache")
		check(t, os.WriteFile(file, make([]byte, smallDisk), 0o600))
		s.within(2*time.Second, "the volume is gone", func() bool { return isRemoved(file) && len(s.runs()) == 0 })
	})
}
