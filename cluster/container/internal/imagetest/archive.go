// Package imagetest makes the images that tests push, and isolates the tests that mount them.
package imagetest

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/fstest"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// Archive writes an image as "docker save" does, and returns the file's path. Its files belong to root.
func Archive(t testing.TB, config v1.ImageConfig, layers ...fs.FS) string {
	t.Helper()
	files := fstest.MapFS{}
	var names, ids []string
	for _, layer := range layers {
		data := pack(t, layer)
		sum := fmt.Sprintf("%x", sha256.Sum256(data))
		names = append(names, sum+".tar")
		ids = append(ids, "sha256:"+sum)
		files[sum+".tar"] = &fstest.MapFile{Data: data}
	}

	for name, value := range map[string]any{
		"manifest.json": []any{map[string]any{"Config": "config.json", "Layers": names}},
		"config.json":   map[string]any{"os": "linux", "architecture": runtime.GOARCH, "config": config, "rootfs": map[string]any{"type": "layers", "diff_ids": ids}},
	} {
		data, _ := json.Marshal(value) // plain values
		files[name] = &fstest.MapFile{Data: data}
	}

	path := filepath.Join(t.TempDir(), "image.tar")
	if err := os.WriteFile(path, pack(t, files), 0o600); err != nil {
		t.Fatal(err)
	}

	return path
}

func pack(t testing.TB, files fs.FS) []byte {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	if err := errors.Join(w.AddFS(files), w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}
