package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// startCoreDNS starts CoreDNS, limited to one core. It serves either the services of a fake API server, or forwarded
// and cached answers.
func startCoreDNS(ctx context.Context, addr netip.AddrPort, upstream string) (*dnsServer, error) {
	path, err := filepath.Abs(peerPath("coredns"))
	if err != nil {
		return nil, err
	}

	if _, err := os.Stat(path); err != nil {
		return nil, errNoPeer
	}

	dir, err := scratchDir()
	if err != nil {
		return nil, err
	}

	plugins, closeAPI := fmt.Sprintf("forward . %s\ncache {\nsuccess 1000000\n}", upstream), func() error { return nil }
	if upstream == "" {
		api, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		srv := &http.Server{Handler: fakeKubeAPI(), ReadHeaderTimeout: time.Second}
		go srv.Serve(api) //nolint:errcheck // ends with Close
		plugins, closeAPI = fmt.Sprintf("kubernetes cluster.local {\nendpoint http://%s\n}", api.Addr()), srv.Close
	}

	corefile := filepath.Join(dir, "Corefile")
	err = os.WriteFile(corefile, fmt.Appendf(nil, ".:%d {\nbind %s\n%s\n}\n", addr.Port(), addr.Addr(), plugins), 0o600)
	if err != nil {
		return nil, errors.Join(err, closeAPI())
	}

	cmd := exec.CommandContext(ctx, path, "-conf", corefile)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
	var wrong strings.Builder

	cmd.Stdout, cmd.Stderr = &wrong, &wrong
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, closeAPI())
	}

	s := &dnsServer{
		addr: addr,
		cpu:  func() (float64, error) { return processTime(cmd.Process.Pid) },
		close: func() error {
			return errors.Join(cmd.Process.Kill(), ignoreKilled(cmd.Wait()), closeAPI())
		},
	}

	name := "s1.ns1.svc.cluster.local."
	if upstream != "" {
		name = "w1.n1.test."
	}

	if err := waitForAnswer(ctx, addr, name); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %s", err, wrong.String()), s.close())
	}

	return s, nil
}

// fakeKubeAPI serves the part of the Kubernetes API that CoreDNS uses, with static content.
func fakeKubeAPI() http.Handler {
	type object = map[string]any
	meta := func(namespace, name string) object {
		return object{"namespace": namespace, "name": name, "uid": name, "resourceVersion": "1"}
	}

	lists := map[string]object{}
	list := func(path, kind, version string, items []object) {
		lists[path] = object{
			"kind":       kind,
			"apiVersion": version,
			"metadata":   object{"resourceVersion": "1"},
			"items":      items,
		}
	}

	var namespaces, services []object
	for i := range 100 {
		namespaces = append(namespaces, object{"metadata": meta("", fmt.Sprint("ns", i))})
	}

	for i := range dnsServices {
		vips := []string{fmt.Sprintf("10.96.%d.%d", i>>8, i&255), fmt.Sprintf("fd00::%x", i)}
		services = append(services, object{
			"metadata": meta(fmt.Sprint("ns", i%100), fmt.Sprint("s", i)),
			"spec": object{
				"type": "ClusterIP", "clusterIP": vips[0], "clusterIPs": vips,
				"ports": []object{{"name": "http", "protocol": "TCP", "port": 80}}},
		})
	}

	list("/api/v1/namespaces", "NamespaceList", "v1", namespaces)
	list("/api/v1/services", "ServiceList", "v1", services)
	list("/apis/discovery.k8s.io/v1/endpointslices", "EndpointSliceList", "discovery.k8s.io/v1", []object{})

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		answer, ok := lists[r.URL.Path]
		switch {
		case r.URL.Query().Get("sendInitialEvents") == "true", !ok: // it lists instead
			w.WriteHeader(http.StatusUnprocessableEntity)
			answer = object{
				"kind":       "Status",
				"apiVersion": "v1",
				"status":     "Failure",
				"reason":     "Invalid",
				"code":       http.StatusUnprocessableEntity,
			}
		case r.URL.Query().Get("watch") != "":
			w.(http.Flusher).Flush() //nolint:forcetypeassert // net/http's
			<-r.Context().Done()
			return
		}

		json.NewEncoder(w).Encode(answer) //nolint:errcheck // the client asks again
	})
}
