// Startcost starts envtest with ten definitions on the programs in KUBEBUILDER_ASSETS. It prints the milliseconds that
// Environment.Start took, and the two servers' RSS and anonymous RSS in MB. The benchmarks run it, on Linux.
package main

import (
	_ "embed"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

//go:embed definition.yaml
var definition string

func main() {
	if err := measureStart(); err != nil {
		log.Fatal(err)
	}
}

func measureStart() (err error) {
	dir, err := os.MkdirTemp("", "startcost")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	for _, letter := range "abcdefghij" {
		text := strings.ReplaceAll(definition, "LETTER", string(letter))
		if err := os.WriteFile(filepath.Join(dir, string(letter)+".yaml"), []byte(text), 0o600); err != nil {
			return err
		}
	}

	env := &envtest.Environment{CRDDirectoryPaths: []string{dir}, ControlPlaneStartTimeout: 5 * time.Minute}
	defer func() { err = errors.Join(err, env.Stop()) }()

	began := time.Now()
	if _, err := env.Start(); err != nil {
		return err
	}
	took := time.Since(began)

	children, resident := measureChildren("VmRSS:")
	_, anonymous := measureChildren("RssAnon:")
	if children != 2 || len(env.CRDs) != 10 {
		return fmt.Errorf("there are %d servers and %d definitions", children, len(env.CRDs))
	}

	fmt.Printf("%.1f %.1f %.1f\n", took.Seconds()*1000, resident, anonymous)
	return nil
}

func measureChildren(label string) (count int, megabytes float64) {
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, file := range files {
		status, _ := os.ReadFile(file) // a process that has ended is no server
		if !strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", os.Getpid())) {
			continue
		}

		var kib float64
		_, rest, _ := strings.Cut(string(status), label)
		if _, err := fmt.Sscan(rest, &kib); err == nil {
			count++
			megabytes += kib * 1024 / 1e6
		}
	}

	return count, megabytes
}
