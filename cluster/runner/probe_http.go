package runner

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/probing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	// maxProbeResponse limits what a probe reads, headers included.
	maxProbeResponse = 10 << 20
	// maxProbeRequests is the kubelet's limit on the requests of one check.
	maxProbeRequests = 10
)

// checkHTTP follows redirects as the kubelet does: one that leads away from the pod is a success.
func (r Running) checkHTTP(ctx context.Context, p *workload.Probe) error {
	addr, scheme := r.probeAddr(p), "http"
	if p.HTTPS {
		scheme = "https"
	}

	target, err := url.Parse(scheme + "://" + addr.String() + p.HTTP)
	if err != nil { // such as a lone "%", which is then escaped
		target = &url.URL{Scheme: scheme, Host: addr.String(), Path: p.HTTP}
	}

	header, err := makeProbeHeader(p.Headers)
	if err != nil {
		return err
	}

	for range maxProbeRequests {
		conn, err := r.dialForProbe(ctx, addr)
		if err != nil {
			return err
		}

		uri := target.RequestURI()
		response, err := sendProbeRequest(ctx, conn, target, header) //nolint:bodyclose // it closes the connection
		if err != nil {
			return fmt.Errorf("GET %s: %w", uri, cmp.Or(context.Cause(ctx), err))
		}
		if response.StatusCode < 200 || response.StatusCode > 399 {
			return &probing.StatusError{URI: uri, Code: response.StatusCode, Status: response.Status}
		}

		var next netip.AddrPort
		target, next = findRedirect(target, response)
		if next != addr && !r.ownsPort(next) {
			body, err := io.ReadAll(response.Body)
			if err != nil {
				return &probing.BodyError{URI: uri, Err: cmp.Or(context.Cause(ctx), err)}
			}

			if response.StatusCode >= 300 {
				r.warnOfRedirect(p, body)
			}
			return nil
		}

		addr = next
	}

	return fmt.Errorf("GET %s: stopped after %d redirects", p.HTTP, maxProbeRequests)
}

// makeProbeHeader adds the kubelet's two headers. An empty value removes either.
func makeProbeHeader(given map[string]string) (http.Header, error) {
	header := http.Header{"User-Agent": {probing.ProbeAgent}, "Accept": {"*/*"}}
	for name, value := range given {
		if !isValidHeader(name, value) { // Header.Write would drop or change it
			return nil, fmt.Errorf("the probe's header %q is not valid in HTTP", name)
		}
		header.Set(name, value)
	}

	for _, name := range []string{"User-Agent", "Accept"} {
		if header.Get(name) == "" {
			header.Del(name)
		}
	}
	return header, nil
}

// warnOfRedirect tells of a probe that has passed without the answer that it was sent on to. A hook has no such event.
func (r Running) warnOfRedirect(p *workload.Probe, body []byte) {
	probes := []*workload.Probe{r.Liveness, r.Readiness, r.Startup}
	for i, name := range []string{"Liveness", "Readiness", "Startup"} {
		if reflect.DeepEqual(probes[i], p) {
			message := name + " probe warning: Probe terminated redirects, Response body: " + string(body)
			podevents.Tell(r.Agent, podevents.ProbeWarning, message)
			return
		}
	}
}

// ownsPort keeps a pod without a namespace from sending the node to the ports of the machine's other programs.
func (r Running) ownsPort(addr netip.AddrPort) bool {
	for i := range r.Ports {
		if r.addrOfPort(i) == addr {
			return true
		}
	}
	return r.NetNS != "" && slices.Contains(r.Status.Addrs, addr.Addr())
}

// findRedirect returns where a response leads. The address is zero if it leads nowhere, or to a name.
func findRedirect(from *url.URL, response *http.Response) (*url.URL, netip.AddrPort) {
	location := response.Header.Get("Location")
	to, err := from.Parse(location)
	if err != nil || location == "" || !slices.Contains([]int{301, 302, 303, 307, 308}, response.StatusCode) {
		return nil, netip.AddrPort{}
	}
	port := cmp.Or(to.Port(), map[string]string{"http": "80", "https": "443"}[to.Scheme])
	addr, _ := netip.ParseAddrPort(net.JoinHostPort(to.Hostname(), port))
	return to, addr
}

// sendProbeRequest returns the final response to a GET with the start of its body, and closes conn. An http.Transport
// would do the same, but add half a megabyte to each program, for pools and HTTP/2; Request.Write adds the tables of
// international names.
func sendProbeRequest(ctx context.Context, conn net.Conn, target *url.URL, header http.Header) (*http.Response, error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	stream := conn
	if target.Scheme == "https" {
		// As in Kubernetes: pods have no certificates for their addresses.
		stream = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
		defer stream.Close()
	}

	out := bufio.NewWriter(stream)
	fmt.Fprintf(out, "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n",
		target.RequestURI(), cmp.Or(header.Get("Host"), target.Host))

	// Flush has the error.
	_ = header.WriteSubset(out, map[string]bool{"Host": true, "Content-Length": true, "Transfer-Encoding": true})
	fmt.Fprint(out, "\r\n")
	if err := out.Flush(); err != nil {
		return nil, err
	}

	for in := bufio.NewReader(io.LimitReader(stream, maxProbeResponse)); ; {
		response, err := http.ReadResponse(in, nil)
		if err != nil {
			return nil, err
		}
		if response.StatusCode/100 != 1 || response.StatusCode == http.StatusSwitchingProtocols {
			body, err := io.ReadAll(io.LimitReader(response.Body, 10<<10)) // also so that the server sees no reset
			response.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), endReader{cmp.Or(err, io.EOF)}))
			return response, nil
		}
	}
}

// endReader gives a body in memory the end that it had on its connection.
type endReader struct{ err error }

func (r endReader) Read([]byte) (int, error) { return 0, r.err }

func isValidHeader(name, value string) bool {
	isNoToken := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r) }
	isControl := func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }
	return name != "" && !strings.ContainsFunc(name, isNoToken) && !strings.ContainsFunc(value, isControl)
}
