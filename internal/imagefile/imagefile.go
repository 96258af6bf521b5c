// Package imagefile makes container images from this machine's programs, for the demo and the tests, which have no
// registry to pull from.
package imagefile

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"runtime"
	"slices"
	"strings"
)

// File is a regular file, or a symbolic link if it has a Link. It belongs to root.
type File struct {
	Mode int64 // as for chmod
	Data []byte
	Link string
}

// Layer has files by their paths, without a leading slash. The path of a directory ends in one; parents are implied.
type Layer map[string]File

// AddProgram adds a program of this machine, which is looked up in PATH, with the libraries that it needs.
func (l Layer) AddProgram(to, program string) error {
	program, err := exec.LookPath(program)
	if err != nil {
		return err
	}

	sources := map[string]string{to: program}
	libraries, _ := exec.Command("ldd", program).Output() // it fails for a static program
	for word := range strings.FieldsSeq(string(libraries)) {
		if path.IsAbs(word) {
			sources[word[1:]] = word
		}
	}

	for to, from := range sources {
		data, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		l[to] = File{Mode: 0o755, Data: data}
	}

	return nil
}

func (l Layer) writeTar(w io.Writer) error {
	all := Layer{}
	for name := range l {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			all[dir+"/"] = File{Mode: 0o755}
		}
	}

	maps.Copy(all, l)
	archive := tar.NewWriter(w)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		file := all[name]
		header := &tar.Header{Name: name, Mode: file.Mode, Size: int64(len(file.Data)), Linkname: file.Link}
		if file.Link != "" {
			header.Typeflag = tar.TypeSymlink
		}

		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(file.Data); err != nil {
			return err
		}
	}

	return archive.Close()
}

// Image is the configuration of an image, and its layers from the lowest.
type Image struct {
	Entrypoint, Cmd, Env []string
	User                 string
	Layers               []Layer  `json:"-"`
	Names                []string `json:"-"` // optional, such as docker.io/library/app:1
}

// Archive returns the image as "docker save" writes it.
func (i Image) Archive() (*bytes.Buffer, error) {
	files := Layer{}
	var names, digests []string
	for _, layer := range i.Layers {
		var packed bytes.Buffer
		if err := layer.writeTar(&packed); err != nil {
			return nil, err
		}
		sum := fmt.Sprintf("%x", sha256.Sum256(packed.Bytes()))
		names, digests, files[sum] = append(names, sum), append(digests, "sha256:"+sum), File{Data: packed.Bytes()}
	}

	type object = map[string]any
	for name, value := range (object{
		"manifest.json": []object{{"Config": "config.json", "Layers": names, "RepoTags": i.Names}},
		"config.json": object{
			"os":           "linux",
			"architecture": runtime.GOARCH,
			"config":       i,
			"rootfs":       object{"type": "layers", "diff_ids": digests},
		},
	}) {
		data, _ := json.Marshal(value) // plain values
		files[name] = File{Data: data}
	}

	archive := new(bytes.Buffer)
	return archive, files.writeTar(archive)
}
