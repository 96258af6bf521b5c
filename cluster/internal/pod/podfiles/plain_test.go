package podfiles

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"
)

func TestPlainFilesFollowTheirSource(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "volume")
	versions := map[string]bool{}

	for _, want := range []map[string]string{
		{"a": "1", "b/c": "2", "b/d/e": ""},
		{"a": "changed", "b/c": "2"},
		{"a/below": "a file has become a directory", "b": "and a directory a file"},
		{},
	} {
		files := map[string]file{}
		for name, data := range want {
			files[name] = file{data: []byte(data), mode: 0o400}
		}
		if err := writePlainFiles(dir, files); err != nil {
			t.Fatal(err)
		}

		got := map[string]string{}
		err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			if !entry.Type().IsRegular() {
				t.Errorf("%s is no plain file", name)
			}

			data, err := os.ReadFile(filepath.Join(dir, name))
			got[name] = string(data)
			return err
		})

		version := got[dataLink]
		delete(got, dataLink)
		if err != nil || !maps.Equal(got, want) || version == "" || versions[version] {
			t.Errorf("version %q has %q, %v; want %q", version, got, err, want)
		}
		versions[version] = true
	}
}
