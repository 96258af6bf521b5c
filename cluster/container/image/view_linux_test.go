package image

import (
	"os"
	"strings"
	"testing"
)

func TestLinksAboveAMountPointCostBoundedWork(t *testing.T) {
	layer := t.TempDir()
	for name, target := range map[string]string{"short": "/run", "loop": "loop", "long": strings.Repeat("a/", 500)} {
		if err := os.Symlink(target, layer+"/"+name); err != nil {
			t.Fatal(err)
		}
	}

	root, err := openView([]string{layer}, idMaps{})
	if err != nil {
		t.Fatal(err)
	}
	defer root.close()

	for name, want := range map[string]string{"/short/v": "run/v", "/loop/v": "loop/v", "/long/v": "long/v"} {
		if got := root.resolve(name); got != want {
			t.Errorf("%s is resolved to %.40s; want %s", name, got, want)
		}
	}
}
