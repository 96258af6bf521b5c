// Package archive measures what a program downloads when it imports one of the parts.
package archive

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

const maxBytes = 10_000_000

// file is a [zip.File] of the working tree.
type file string

func (f file) Path() string                 { return string(f) }
func (f file) Lstat() (os.FileInfo, error)  { return os.Lstat(string(f)) }
func (f file) Open() (io.ReadCloser, error) { return os.Open(string(f)) }

// The go command and the proxies make a module's archive with zip.Create, which leaves out the nested modules.
func TestMainModuleIsSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("it compresses the whole module")
	}
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err)
	}
	t.Chdir("../../..")

	var archive bytes.Buffer

	version := module.Version{
		Path:    "github.com/clusterparts/clusterparts",
		Version: "v0.0.0-20000101000000-000000000000", // it is part of each file's name
	}
	if err := zip.Create(&archive, version, listFiles(t)); err != nil {
		t.Fatal(err)
	}

	t.Logf("the archive has %d bytes", archive.Len())
	if archive.Len() > maxBytes {
		t.Errorf("the archive may have %d bytes; a go.mod keeps a folder of large files out of it", maxBytes)
	}
}

// listFiles returns the files that a commit of the working tree would have.
func listFiles(t *testing.T) []zip.File {
	t.Helper()

	list := exec.CommandContext(t.Context(), "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	names, err := list.Output()
	if err != nil {
		t.Fatalf("listing the files: %v", err)
	}

	var files []zip.File
	for name := range strings.SplitSeq(string(names), "\x00") {
		if _, err := os.Lstat(name); err == nil { // a deleted file may still be in the index
			files = append(files, file(name))
		}
	}

	return files
}
