package runnertest_test

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestSnapshotKeepsExtendedAttributes(t *testing.T) {
	atKeptSite(t, workload.Pod{Idle: true}, func(s keptSite) {
		want := map[string]string{"user.by": "ann"}
		opts := session.WriteOptions{Mode: 0o444, Attributes: &want}
		err := s.box.WriteFile(s.ctx, "/d/f", strings.NewReader("x"), opts)
		if errors.Is(err, errors.ErrUnsupported) {
			s.Skip(err)
		}
		s.ok(nil, err)

		image, err := s.box.Snapshot(s.ctx, "saved:1", session.SnapshotOptions{})
		s.ok(nil, err)
		s.ok(s.Pods.Put(s.ctx, "default/copy", workload.Pod{Image: image, Idle: true}))
		s.ok(s.Pods.Wait(s.ctx, "default/copy"))

		got, err := s.Session("default/copy").Stat(s.ctx, "/d/f", session.FileOptions{})
		if err != nil || got.Mode != opts.Mode || !maps.Equal(got.Attributes, want) {
			s.Errorf("the copy has %+v, %v", got, err)
		}
	})
}
