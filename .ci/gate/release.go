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

	err = runProgram("git", "archive", "-o", archive, strings.TrimSpace(string(text)))
	if err != nil {
		return fmt.Errorf("reading the last release, which needs a clone with its history: %w", err)
	}

	err = runProgram("tar", "-x", "-C", dir, "-f", archive)
	if err != nil {
		return fmt.Errorf("extracting the last release: %w", err)
	}

	return check(dir)
}

// runProgram runs a program. An error has what the program has printed to stderr.
func runProgram(program string, args ...string) error {
	var stderr bytes.Buffer

	cmd := exec.Command(program, args...)
	cmd.Stderr = &stderr

	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, &stderr)
	}

	return nil
}
