package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestVetSeesTheFilesOfTheOtherSystem(t *testing.T) {
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		"go.mod":           {Data: []byte("module example.com/m\n\ngo 1.26\n")},
		"m.go":             {Data: []byte("package m\n\nvar _ = name\n")},
		"m_linux.go":       {Data: []byte("package m\n\nconst name = 1\n")},
		"m_darwin.go":      {Data: []byte("package m\n\nconst name = 2\n")},
		"m_darwin_test.go": {Data: []byte("package m\n\nimport \"fmt\"\n\nvar _ = fmt.Sprintf(\"%d\", \"a\")\n")},
	})
	if err != nil {
		t.Fatal(err)
	}

	for target, want := range map[string]string{
		"linux/arm64":   "",
		"darwin/arm64":  "wrong type string",
		"windows/amd64": "undefined: name",
	} {
		var out strings.Builder
		err := vetFor(&out, dir, target, []string{"."})
		if (err == nil) != (want == "") || !strings.Contains(out.String(), want) {
			t.Errorf("%s: %v, with %q; want %q", target, err, &out, want)
		}
	}
}
