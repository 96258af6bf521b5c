package runner

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
)

// maxProbeResponse limits what a probe reads, headers included.
const maxProbeResponse = 10 << 20

// sendProbeRequest returns the final response without its body, and closes conn. It follows no redirect, which could lead away
// from the pod. An http.Transport would do the same, but add half a megabyte to each program, for pools and HTTP/2.
func sendProbeRequest(ctx context.Context, conn net.Conn, request *http.Request) (*http.Response, error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	stream := conn
	if request.URL.Scheme == "https" {
		stream = tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // as in Kubernetes: pods have no certificates for their addresses
		defer stream.Close()
	}
	request.Close = true
	if err := request.Write(stream); err != nil {
		return nil, err
	}
	for in := bufio.NewReader(io.LimitReader(stream, maxProbeResponse)); ; {
		response, err := http.ReadResponse(in, request)
		if err != nil {
			return nil, err
		}
		if response.StatusCode/100 != 1 || response.StatusCode == http.StatusSwitchingProtocols {
			_, _ = io.CopyN(io.Discard, response.Body, 10<<10) // so that the server sees no reset
			return response, nil
		}
	}
}

func isValidHeader(name, value string) bool {
	isNoToken := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r) }
	isControl := func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }
	return name != "" && !strings.ContainsFunc(name, isNoToken) && !strings.ContainsFunc(value, isControl)
}
