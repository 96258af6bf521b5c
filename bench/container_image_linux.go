package main

import (
	"archive/tar"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"testing/fstest"
)

const (
	imageManifest = `[{"Config": "config.json", "RepoTags": [%q], "Layers": ["layer.tar"]}]`
	imageConfig   = `{"os": "linux", "architecture": %q, "config": {"Env": ["PATH=/bin"], "Cmd": ["busybox", "sleep", "1000000"]},
	"rootfs": {"type": "layers", "diff_ids": ["sha256:%x"]}}`

	paddingFileBytes = 100_000
)

// writePodImage writes a static busybox as "docker save" would. Its own command is that of kubelet's sandbox.
func writePodImage(path string) error { return writePaddedImage(path, podImage, 0) }

// writePaddedImage is writePodImage with further files, which have padding random bytes in all.
func writePaddedImage(path, name string, padding int) error {
	files, err := makeImageFiles(padding)
	if err != nil {
		return err
	}

	dir, err := scratchDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // at the latest, it goes at the exit

	diffID := sha256.New()
	if err := writeTar(dir+"/layer.tar", files, diffID); err != nil {
		return err
	}

	err = errors.Join(
		os.WriteFile(dir+"/manifest.json", fmt.Appendf(nil, imageManifest, name), 0o600),
		os.WriteFile(dir+"/config.json", fmt.Appendf(nil, imageConfig, runtime.GOARCH, diffID.Sum(nil)), 0o600))
	if err != nil {
		return err
	}

	return writeTar(path, os.DirFS(dir), io.Discard)
}

func makeImageFiles(padding int) (fs.FS, error) {
	program, err := exec.LookPath("busybox")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUnjudged, err)
	}

	busybox, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}

	files := fstest.MapFS{
		"bin/busybox":       {Data: busybox, Mode: 0o755},
		"bin/" + podProgram: {Data: []byte("busybox"), Mode: os.ModeSymlink | 0o777},
	}
	for i := range padding / paddingFileBytes {
		data := make([]byte, paddingFileBytes)
		rand.Read(data)
		files[fmt.Sprintf("padding/%d/%d", i/100, i)] = &fstest.MapFile{Data: data, Mode: 0o644}
	}

	return files, nil
}

// writeTar also writes the archive to tee.
func writeTar(path string, files fs.FS, tee io.Writer) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}

	archive := tar.NewWriter(io.MultiWriter(file, tee))
	return errors.Join(archive.AddFS(files), archive.Close(), file.Close())
}
