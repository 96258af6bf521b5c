package image_test

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/image"
)

func TestReclaimTakesOneUnusedImageAtATime(t *testing.T) {
	inWorld(t, "30m", func(w *world) {
		s := w.open(image.Config{})
		w.pullMegabytes(s, "a:1", "b:1", "c:1")
		w.pull(s, "origin.test/a:1", image.PullOptions{Lease: "pod"})
		time.Sleep(time.Hour)

		reclaim := func(want bool, left ...string) {
			w.Helper()
			if freed, err := s.Reclaim(w.Context()); freed != want || err != nil {
				w.Error(freed, err)
			}
			w.wantNames(s, left...)
		}

		reclaim(true, "a:1", "c:1")
		reclaim(true, "a:1")
		reclaim(false, "a:1")
	})
}
