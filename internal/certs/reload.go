package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// reloader serves a certificate, its key and the trusted authorities from files that may be replaced at any time.
type reloader struct {
	paths [3]string // certificate, key, authorities
	log   *slog.Logger

	mu        sync.Mutex
	checkedAt time.Time
	isReading bool // so a hung disk holds up only one handshake
	loaded    *loadedFiles
	lastError string // to log each error once
}

// loadedFiles is the content of the files and the configuration parsed from it.
type loadedFiles struct {
	bytes [3][]byte
	tls   *tls.Config
}

// reloadInterval is the minimum time between two reads of the files.
const reloadInterval = time.Second

// Load reads a certificate, its key and the trusted authorities from PEM files, and returns a mutual TLS configuration
// for server and client use. Its GetConfigForClient rereads the files, at most once a second.
func Load(cert, key, ca string, log *slog.Logger) (*tls.Config, error) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}

	// The program may change its working directory later.
	f := &reloader{log: log}
	for i, file := range []string{cert, key, ca} {
		path, err := filepath.Abs(file)
		if err != nil {
			return nil, fmt.Errorf("certs: finding %s: %w", file, err)
		}
		f.paths[i] = path
	}

	first, err := f.readPEMFiles(nil)
	if err != nil {
		return nil, err
	}

	f.checkedAt, f.loaded = time.Now(), first
	f.warnIfNotValidNow(first)
	cfg := first.tls.Clone()
	cfg.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return Inherit(cfg, f.currentTLSConfig()), nil // also for a server that is not ours, such as an http.Server
	}

	return cfg, nil
}

// currentTLSConfig returns the configuration from the files. If they are invalid, perhaps because only some have been
// replaced so far, it returns the previous one.
func (f *reloader) currentTLSConfig() *tls.Config {
	f.mu.Lock()
	now, old := time.Now(), f.loaded

	due := !f.isReading && now.Sub(f.checkedAt) >= reloadInterval
	if due {
		f.checkedAt, f.isReading = now, true
	}
	f.mu.Unlock()

	if !due {
		return old.tls
	}

	next, err := f.readPEMFiles(old)
	f.mu.Lock()

	errorText := ""
	if err != nil {
		next, errorText = old, err.Error()
	}

	alreadyLogged := f.lastError == errorText
	f.loaded, f.lastError, f.isReading = next, errorText, false
	f.mu.Unlock()

	switch {
	case err != nil && !alreadyLogged:
		f.log.Warn("certificates could not be read again; those from before stay in use", "error", err)
	case next != old:
		leaf := next.tls.Certificates[0].Leaf
		f.log.Info("certificates were replaced", "names", Names(leaf), "expires", leaf.NotAfter)
		f.warnIfNotValidNow(next)
	}

	return next.tls
}

// warnIfNotValidNow logs the validity period, because peers report a certificate that is not yet valid as expired.
func (f *reloader) warnIfNotValidNow(c *loadedFiles) {
	leaf, now := c.tls.Certificates[0].Leaf, time.Now()
	if now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		f.log.Warn("the certificate is not valid now, by this machine's clock; peers will refuse it",
			"file", f.paths[0], "begins", leaf.NotBefore, "expires", leaf.NotAfter)
	}
}

// readPEMFiles parses the files. It returns old if their content has not changed.
func (f *reloader) readPEMFiles(old *loadedFiles) (*loadedFiles, error) {
	c := &loadedFiles{}
	for i, name := range f.paths {
		var err error
		c.bytes[i], err = manifest.ReadText(name)
		if err != nil {
			return nil, fmt.Errorf("certs: loading the files for TLS: %w", err)
		}
	}

	if old != nil && slices.EqualFunc(c.bytes[:], old.bytes[:], bytes.Equal) {
		return old, nil
	}

	pair, err := tls.X509KeyPair(c.bytes[0], c.bytes[1])
	if err != nil {
		return nil, fmt.Errorf("certs: %s with %s: %w", f.paths[0], f.paths[1], err)
	}

	pool, err := parseCertPool(c.bytes[2])
	if err != nil {
		return nil, fmt.Errorf("certs: %s: %w", f.paths[2], err)
	}

	c.tls = newMutualConfig(pair, pool)
	return c, nil
}

// newMutualConfig returns a configuration for both servers and clients.
func newMutualConfig(pair tls.Certificate, pool *x509.CertPool) *tls.Config {
	return &tls.Config{
		Certificates:           []tls.Certificate{pair},
		RootCAs:                pool,
		ClientCAs:              pool,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true, // each handshake verifies anew
	}
}

// parseCertPool is strict about every block, so that a partly written file is rejected.
func parseCertPool(b []byte) (*x509.CertPool, error) {
	pool, n := x509.NewCertPool(), 0
	for {
		var block *pem.Block
		block, b = pem.Decode(b)
		if block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			continue
		}

		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}

		pool.AddCert(c)
		n++
	}

	if len(bytes.TrimSpace(b)) > 0 {
		return nil, errors.New("has something after its last certificate")
	}
	if n == 0 {
		return nil, errors.New("has no certificate")
	}

	return pool, nil
}
