package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// resultsDir has the raw tables and the charts. It is relative to this module.
const resultsDir = "results"

// partOf returns the part that an area belongs to: raftstore for raftstore-state.
func partOf(area string) string {
	part, _, _ := strings.Cut(area, "-")
	return part
}

func rawTablePath(dir, area string) string {
	return filepath.Join(dir, partOf(area)+".md")
}

// writeRawTable replaces an area's table in the file of its part, and preserves the rest of the file.
func writeRawTable(dir, area, table string) error {
	path := rawTablePath(dir, area)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		text, err = []byte("# Benchmarks: "+partOf(area)+"\n"), os.MkdirAll(filepath.Dir(path), 0o755)
	}
	if err != nil {
		return err
	}
	return os.WriteFile(path, replaceSection(text, area, table), 0o644)
}

func sectionMarkers(name string) (from, to []byte) {
	return []byte("<!-- " + name + " -->\n"), []byte("<!-- end " + name + " -->\n")
}

// readSection returns the text between the markers of a section, or nothing if there is none.
func readSection(text []byte, name string) string {
	from, to := sectionMarkers(name)
	_, rest, _ := bytes.Cut(text, from)
	section, _, _ := bytes.Cut(rest, to)
	return string(section)
}

// replaceSection replaces the text between area's markers, or appends a new section.
func replaceSection(text []byte, area, table string) []byte {
	from, to := sectionMarkers(area)
	block := string(from) + table + string(to)
	i, j := bytes.Index(text, from), bytes.Index(text, to)
	if i < 0 || j < i {
		return append(bytes.TrimRight(text, "\n"), []byte("\n\n"+block)...)
	}
	return append(append(bytes.Clone(text[:i]), block...), text[j+len(to):]...)
}

// describeMachine returns the platform, CPU, kernel and Go version.
func describeMachine() string {
	kernel := "unknown kernel"
	if out, err := exec.Command("uname", "-sr").Output(); err == nil {
		kernel = strings.TrimSpace(string(out))
	}
	return fmt.Sprintf("%s/%s, %d cores%s, %s, %s",
		runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), cpuModel(), kernel, runtime.Version())
}

// cpuModel returns " of " and the CPU model, or "" if it is unknown.
func cpuModel() string {
	text, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return ""
	}

	for l := range strings.Lines(string(text)) {
		if name, value, ok := strings.Cut(l, ":"); ok && strings.TrimSpace(name) == "model name" {
			return " of " + strings.TrimSpace(value)
		}
	}

	return ""
}
