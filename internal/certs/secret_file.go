package certs

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
)

// secretFile serves the configuration for the secrets in a file that may change at any time.
type secretFile struct {
	name, path string
	log        *slog.Logger
	config     atomic.Pointer[tls.Config]

	mu        sync.Mutex // held while the file is read; nobody waits for it
	checkedAt time.Time
	inUse     []string
	lastRead  []string
	lastError string // to log each error once
}

// LoadSecret is [FromSecret] for the text of a file. The result's GetConfigForClient rereads the file, at most once a
// second. log may be nil.
func LoadSecret(name, file string, log *slog.Logger) (*tls.Config, error) {
	if file == "" {
		return nil, &clusterparts.FieldError{Object: "file", Reason: "is required"}
	}

	path, err := filepath.Abs(file)
	if err != nil {
		return nil, fmt.Errorf("finding the working directory: %w", err)
	}

	list, err := readSecrets(path)
	if failure, ok := errors.AsType[*fs.PathError](err); ok && looksLikeSecret(file) {
		return nil, fmt.Errorf("%w; the file's name is not shown, since it looks like a secret", failure.Err)
	}
	if err != nil {
		return nil, err
	}

	f := &secretFile{name: name, path: path, log: cmp.Or(log, slog.New(slog.DiscardHandler)), checkedAt: time.Now()}
	if err := f.useSecrets(list); err != nil {
		return nil, err
	}

	cfg := f.config.Load().Clone()
	cfg.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		f.reloadIfDue()
		return Inherit(cfg, f.config.Load()), nil
	}

	return cfg, nil
}

// looksLikeSecret reports whether a caller seems to have passed secrets in place of their file. A secret in base64 may
// begin with a slash.
func looksLikeSecret(file string) bool {
	list, err := parseSecrets([]byte(file))
	return err == nil && (!filepath.IsAbs(file) || hasGeneratedForm(list[0]))
}

func readSecrets(path string) ([]string, error) {
	// Opening a pipe would block.
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, &clusterparts.FieldError{Object: "file", Reason: path + " is not a regular file"}
	}

	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(file, maxSecretText+1))
	if err != nil {
		return nil, err
	}

	list, err := parseSecrets(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	return list, nil
}

func (f *secretFile) reloadIfDue() {
	if !f.mu.TryLock() {
		return
	}
	defer f.mu.Unlock()

	if time.Since(f.checkedAt) < reloadInterval {
		return
	}
	f.checkedAt = time.Now()

	switch err := f.reloadSecrets(); {
	case err == nil:
		f.lastError = ""
	case err.Error() != f.lastError:
		f.lastError = err.Error()
		f.log.Warn("the shared secrets could not be read again; those from before stay in use", "error", err)
	}
}

// reloadSecrets adopts a change once two reads in a row agree. Half of a file can be a valid list, and adopting that
// list would close connections.
func (f *secretFile) reloadSecrets() error {
	list, err := readSecrets(f.path)
	hasSettled := slices.Equal(list, f.lastRead)
	f.lastRead = list

	if err != nil {
		return err
	}
	if !hasSettled || slices.Equal(list, f.inUse) {
		return nil
	}

	if f.isCutShort(list[len(list)-1]) {
		return fmt.Errorf("%s ends in the middle of a secret", f.path)
	}

	// The operator is obeyed: after a leak, a short outage may be the lesser evil.
	if !slices.Contains(f.inUse, list[0]) || !slices.Contains(list, f.inUse[0]) {
		f.log.Warn("the shared secrets skipped a step of a rotation; peers are cut off until they have the same file",
			"file", f.path)
	}

	return f.useSecrets(list)
}

// isCutShort reports whether secret is only the beginning of one that is in use.
func (f *secretFile) isCutShort(secret string) bool {
	beginsWithIt := func(whole string) bool { return strings.HasPrefix(whole, secret) }
	return !slices.Contains(f.inUse, secret) && slices.ContainsFunc(f.inUse, beginsWithIt)
}

func (f *secretFile) useSecrets(list []string) error {
	cfg, err := newSecretConfig(f.name, list)
	if err != nil {
		return err
	}

	f.inUse = list
	f.config.Store(cfg)
	f.log.Info("using shared secrets", "file", f.path, "fingerprints", secretsIn(cfg).fingerprints())
	return nil
}
