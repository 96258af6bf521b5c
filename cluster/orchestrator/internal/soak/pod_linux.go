package main

import (
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

// The paths within a pod.
const (
	podProgram = "/soak"
	podData    = "/data"    // a claim
	podWitness = "/witness" // one directory for all machines
)

// twiceSuffix ends the name of the file that a pod leaves in the witness directory if it runs twice.
const twiceSuffix = ".twice"

// runPod is the program of all pods. It stores the files that it is sent, and lists them.
func runPod() error {
	if err := claimName(); err != nil {
		return err
	}

	// The pod takes a moment to end, so that a successor that does not wait for it is noticed.
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	go func() {
		<-stop
		time.Sleep(500 * time.Millisecond)
		os.Exit(0)
	}()

	http.HandleFunc("PUT /{name}", func(w http.ResponseWriter, r *http.Request) {
		answer(w, "", syncFile(r.PathValue("name")))
	})
	http.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) {
		names, err := listIntactFiles()
		answer(w, names, err)
	})

	return http.ListenAndServe(":8080", nil)
}

// claimName locks the file of the pod's name until the process ends. All machines have one kernel, so the lock finds
// every overlap of two copies, however short.
func claimName() error {
	path := filepath.Join(podWitness, os.Getenv("POD"))
	// An os.File would close when it is collected.
	lock, err := syscall.Open(path, syscall.O_RDWR|syscall.O_CREAT, 0o600)
	if err != nil {
		return fmt.Errorf("opening %s: %w", path, err)
	}

	self := fmt.Sprintf("on %s since %s", os.Getenv("NODE"), time.Now().UTC().Format("15:04:05.000"))
	err = syscall.Flock(lock, syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		other, _ := os.ReadFile(path) // only for the message
		return os.WriteFile(path+twiceSuffix, fmt.Appendf(nil, "%s, and %s", other, self), 0o600)
	}
	if err != nil {
		return fmt.Errorf("locking %s: %w", path, err)
	}

	return os.WriteFile(path, []byte(self), 0o600)
}

func answer(w http.ResponseWriter, text string, err error) {
	if err != nil {
		log.Print(err)
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, text)
}

// syncFile writes a file whose content is its name.
func syncFile(name string) error {
	// A gateway may repeat a request, so the file is never truncated.
	file, err := os.OpenFile(filepath.Join(podData, name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()

	if _, err := file.WriteString(name); err != nil {
		return err
	}
	if err := file.Sync(); err != nil {
		return err
	}

	dir, err := os.Open(podData)
	if err != nil {
		return err
	}
	defer dir.Close()

	return dir.Sync()
}

func listIntactFiles() (string, error) {
	entries, err := os.ReadDir(podData)
	if err != nil {
		return "", err
	}

	var names []byte
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(podData, entry.Name()))
		if err == nil && string(content) == entry.Name() {
			names = fmt.Appendln(names, entry.Name())
		}
	}

	return string(names), nil
}
