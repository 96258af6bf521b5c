package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const (
	releasesDir    = "testdata/released"
	lastCommitFile = releasesDir + "/last-commit"
)

// withLastRelease calls check with a temporary folder that has the files of the last release.
func withLastRelease(check func(dir string) error) error {
	text, err := os.ReadFile(lastCommitFile)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "release")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	archive := filepath.Join(dir, "release.tar")

	_, err = output("git", "archive", "-o", archive, strings.TrimSpace(string(text)))
	if err != nil {
		return fmt.Errorf("reading the last release, which needs a clone with its history: %w", err)
	}

	_, err = output("tar", "-x", "-C", dir, "-f", archive)
	if err != nil {
		return fmt.Errorf("extracting the last release: %w", err)
	}

	return check(dir)
}

// output runs a program and returns what it has printed.
func output(program string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer

	cmd := exec.Command(program, args...)
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", cmd, err, &stderr)
	}

	return out, nil
}
