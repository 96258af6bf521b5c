// Package apiserver is the workload that starts kube-apiserver. It is apart from package contender, whose programs are
// also measured by their size.
package apiserver

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
)

// Path is where bench/peers/build puts kube-apiserver, relative to bench.
const Path = ".peers/etcd-tools/kube-apiserver"

// StartServers starts servers of etcd's API, and returns their addresses.
type StartServers = func(ctx context.Context, dir string) (addrs []string, stop func() error, err error)

// TimeStart measures the seconds until kube-apiserver is ready on an empty store. Each turn has a new one.
func TimeStart(start StartServers) contender.Work {
	return func(ctx context.Context, args []string) (contender.Figures, error) {
		return contender.Figures{}, contender.Turns(func() (float64, error) {
			dir, err := os.MkdirTemp(args[len(args)-1], "")
			if err != nil {
				return 0, err
			}

			addrs, stop, err := start(ctx, dir)
			if err != nil {
				return 0, err
			}

			took, err := timeAPIServer(ctx, dir, addrs)
			return took.Seconds(), errors.Join(err, stop())
		})
	}
}

func timeAPIServer(ctx context.Context, dir string, addrs []string) (time.Duration, error) {
	keyFile := filepath.Join(dir, "accounts.key")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}

	if err := errors.Join(listener.Close(), writeNewKey(keyFile)); err != nil {
		return 0, err
	}

	command := exec.Command(Path, "--etcd-servers=http://"+strings.Join(addrs, ",http://"), "--cert-dir="+dir,
		"--bind-address=127.0.0.1",
		"--advertise-address=192.0.2.1", "--secure-port="+strconv.Itoa(listener.Addr().(*net.TCPAddr).Port),
		"--service-cluster-ip-range=10.0.0.0/24", "--authorization-mode=RBAC",
		"--service-account-issuer=https://issuer.test",
		"--service-account-key-file="+keyFile, "--service-account-signing-key-file="+keyFile)

	var log bytes.Buffer
	command.Stderr = &log
	began := time.Now()
	if err := command.Start(); err != nil {
		return 0, err
	}

	isReady, took := awaitReadiness(ctx, "https://"+listener.Addr().String()+"/readyz"), time.Since(began)
	_, _ = command.Process.Kill(), command.Wait()
	if !isReady {
		return 0, fmt.Errorf("kube-apiserver has not become ready: %s", log.Bytes()[max(log.Len()-1000, 0):])
	}

	return took, nil
}

func awaitReadiness(ctx context.Context, url string) bool {
	client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, // it makes its own certificate
	}}
	defer client.CloseIdleConnections()

	for end := time.Now().Add(time.Minute); ctx.Err() == nil &&
		time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		response, err := client.Get(url)
		if err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK {
			return true
		}
	}

	return false
}

func writeNewKey(path string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return err
	}
	return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600)
}
