package podfiles

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func TestPrivateFilesBelongToTheUserOfAllContainers(t *testing.T) {
	need.Root(t)

	type security = workload.Security
	user, group, both := security{User: new(7)}, security{FSGroup: new(8)}, security{User: new(7), FSGroup: new(8)}
	for name, c := range map[string]struct {
		main, init        security
		token, other, dir string
	}{
		"neither":   {security{}, security{}, "0:0 404", "0:0 404", "0:0 755"},
		"user":      {user, user, "7:0 600", "0:0 404", "0:0 755"},
		"group":     {group, group, "0:8 640", "0:8 444", "0:8 2755"},
		"both":      {both, both, "7:8 640", "0:8 444", "0:8 2755"},
		"two users": {user, security{User: new(9)}, "0:0 404", "0:0 404", "0:0 755"},
		"one user":  {user, security{}, "0:0 404", "0:0 404", "0:0 755"},
	} {
		p := &workload.Pod{Security: c.main, Init: []workload.Container{{Security: c.init}}}
		dir := filepath.Join(t.TempDir(), "v")
		files := map[string]file{
			"a/token": Supplied{Mode: new(0o404), Private: true}.fileFor(p),
			"other":   Supplied{Mode: new(0o404)}.fileFor(p),
		}
		if err := writeFiles(dir, files, p.Security.FSGroup); err != nil {
			t.Fatal(err)
		}

		for path, want := range map[string]string{"a/token": c.token, "other": c.other, "a": c.dir, ".": c.dir} {
			var stat syscall.Stat_t
			err := syscall.Stat(filepath.Join(dir, path), &stat)
			if got := fmt.Sprintf("%d:%d %o", stat.Uid, stat.Gid, stat.Mode&0o7777); err != nil || got != want {
				t.Errorf("%s: %s is %s, and not %s: %v", name, path, got, want, err)
			}
		}
	}
}
