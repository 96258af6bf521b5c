package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxDays keeps the CA's lifetime, which is ten times as long, within a time.Duration.
const maxDays = 10000

// certsCommand issues certificates, and first creates a CA if there is none.
func certsCommand(_ context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("certs", " FOLDER NAME...",
		"Issues FOLDER/NAME.crt and NAME.key for each node or user NAME, signed by FOLDER/ca.crt.\n"+
			"Creates the CA if there is none; keep its key, ca.key, away from the nodes. Existing certificates are replaced:\na running node reloads them for new connections within a second.", stderr)
	var out output
	out.addOutputFlag(f)
	days := f.Int("days", 365, "validity in `days`; the CA is valid ten times as long")
	hosts := f.String("hosts", "127.0.0.1,::1",
		"`addresses` and names at which users reach the nodes' -http, comma-separated; a certificate gets the permissions of all its names")
	if err := parseCommandArgs(f, args, 2, anyNumber); err != nil {
		return err
	}

	if *days < 1 || *days > maxDays {
		return &exitError{exitUsage, fmt.Sprintf("certs: -days is %d; 1 to %d", *days, maxDays)}
	}

	dir, life := f.Arg(0), time.Duration(*days)*24*time.Hour
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	ca, err := loadOrCreateCA(dir, 10*life)
	if err != nil {
		return fmt.Errorf("preparing the CA in %s: %w", dir, err)
	}

	for _, name := range f.Args()[1:] {
		if name == "ca" || strings.ContainsAny(name, `/\`) {
			return &exitError{exitUsage, fmt.Sprintf("certs: %q cannot be a name", name)}
		}

		cert, key, err := ca.Issue(name, life, strings.Split(*hosts, ",")...)
		if err != nil {
			return err
		}

		if err := writeKeyPair(dir, name, cert, key); err != nil {
			return fmt.Errorf("writing the certificate of %s: %w", name, err)
		}

		path := filepath.Join(dir, name)
		err = out.printResult(stdout, fields{"name": name, "certificate": path + ".crt", "key": path + ".key"},
			"%s.crt\n", path)
		if err != nil {
			return err
		}
	}

	return nil
}

// loadOrCreateCA reads the CA in dir, or creates it.
func loadOrCreateCA(dir string, life time.Duration) (*certs.Authority, error) {
	cert, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if errors.Is(err, os.ErrNotExist) {
		ca, err := certs.NewAuthority("kv", life)
		if err != nil {
			return nil, err
		}
		cert, key, err := ca.PEM()
		if err != nil {
			return nil, err
		}
		return ca, writeKeyPair(dir, "ca", cert, key)
	}

	if err != nil {
		return nil, err
	}

	key, err := os.ReadFile(filepath.Join(dir, "ca.key"))
	if err != nil {
		return nil, err
	}

	return certs.ParseAuthority(cert, key)
}

// writeKeyPair replaces a certificate and its key, each atomically, because nodes may be reading them.
func writeKeyPair(dir, name string, cert, key []byte) error {
	for ext, b := range map[string][]byte{".crt": cert, ".key": key} {
		tmp, path := filepath.Join(dir, name+ext+".new"), filepath.Join(dir, name+ext)
		if err := os.WriteFile(tmp, b, 0o600); err != nil {
			return err
		}
		if err := os.Rename(tmp, path); err != nil {
			return err
		}
	}
	return nil
}

// loadCredentials returns the TLS of a node or user, from -secret-file or from -certs. With neither it returns nil.
func loadCredentials(name, secretFile, certsDir string, log *slog.Logger) (*tls.Config, error) {
	switch {
	case secretFile != "" && certsDir != "":
		return nil, &exitError{exitUsage, "give either -secret-file or -certs"}
	case secretFile != "":
		return raftstore.LoadSecret(name, secretFile, log)
	case certsDir != "":
		own := filepath.Join(certsDir, name)
		return raftstore.LoadTLS(own+".crt", own+".key", filepath.Join(certsDir, "ca.crt"), log)
	}

	return nil, nil
}
