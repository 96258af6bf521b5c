package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// impatientAgent ends a call at its first message.
type impatientAgent struct {
	runner.Agent
	cancel context.CancelCauseFunc
}

func (a impatientAgent) Waits(message string) { a.cancel(errors.New(message)) }

// A walk that was cut short must not look finished to OnRootMismatch.
func TestFSGroupShowsProgressAndChangesTheRootLast(t *testing.T) {
	const files = 1500
	dir, group := t.TempDir(), os.Getegid()
	for i := range files {
		if err := os.WriteFile(fmt.Sprint(dir, "/", i), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	changed := func() (count int, root bool) {
		for i := range files {
			if info, err := os.Stat(fmt.Sprint(dir, "/", i)); err == nil && info.Mode() == 0o660 {
				count++
			}
		}
		info, err := os.Stat(dir)
		return count, err == nil && info.Mode()&os.ModeSetgid != 0
	}

	ctx, cancel := context.WithCancelCause(t.Context())
	c := &containerRun{
		pod: runner.Running{Agent: impatientAgent{cancel: cancel}, VolumeDirs: map[string]string{"data": dir}},
	}

	c.pod.Security = workload.Security{FSGroup: &group, FSGroupAtRoot: true}
	if err, want := c.openVolume(ctx, "data"), fmt.Sprintf("giving volume data to group %d: 1000 files so far",
		group); fmt.Sprint(err) != want {
		t.Errorf("the message is %q; want %q", err, want)
	}
	if count, root := changed(); count == 0 || count == files || root {
		t.Errorf("on the way %d files are changed, and the root: %t", count, root)
	}

	err := c.openVolume(t.Context(), "data")
	if count, root := changed(); err != nil || count != files || !root {
		t.Errorf("at the end %d files are changed, and the root: %t (%v)", count, root, err)
	}
}
