package runner

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"

	"github.com/clusterparts/clusterparts/cluster/internal/base/probing"
)

// What one call needs of HTTP/2 (RFC 9113). A library would add megabytes to each program.
const (
	http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	maxFrameSize = 16 << 10

	frameData, frameHeaders, frameReset, frameSettings = 0, 1, 3, 4
	flagEndStream, flagAck, flagEndHeaders             = 1, 1, 4
)

// grpcServing is the message HealthCheckResponse{status: SERVING}, uncompressed, with its length.
const grpcServing = "\x00\x00\x00\x00\x02\x08\x01"

// checkGRPC calls grpc.health.v1.Health/Check.
func (r Running) checkGRPC(ctx context.Context, addr netip.AddrPort, service string) error {
	if len(service) > maxFrameSize/2 {
		return errors.New("the name of the probe's gRPC service is too long")
	}

	conn, err := r.dialForProbe(ctx, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	_, err = conn.Write(encodeHealthCheck(addr.String(), service))
	var response []byte
	if err == nil {
		response, err = readGRPCResponse(conn)
	}

	switch {
	case err != nil:
		return fmt.Errorf("gRPC health check: %w", cmp.Or(context.Cause(ctx), err))
	case len(response) == 0:
		return fmt.Errorf("the gRPC server has no health check for the service %q", service)
	case string(response) != grpcServing:
		return fmt.Errorf("the gRPC service %q is not serving", service)
	}

	return nil
}

func encodeHealthCheck(authority, service string) []byte {
	var headers []byte
	for _, field := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", "/grpc.health.v1.Health/Check"}, {":authority", authority},
		{"content-type", "application/grpc"}, {"te", "trailers"}, {"user-agent", probing.ProbeAgent},
	} { // HPACK's literals without indexing; each is shorter than 127 bytes
		headers = append(append(headers, 0, byte(len(field[0]))), field[0]...)
		headers = append(append(headers, byte(len(field[1]))), field[1]...)
	}

	// field 1 of HealthCheckRequest.
	request := append(binary.AppendUvarint([]byte{0x0a}, uint64(len(service))), service...)
	message := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)
	out := appendFrame([]byte(http2Preface), frameSettings, 0, 0, nil)
	return appendFrame(appendFrame(out, frameHeaders, flagEndHeaders, 1, headers), frameData, flagEndStream, 1, message)
}

func appendFrame(to []byte, kind, flags byte, stream uint32, payload []byte) []byte {
	to = append(binary.BigEndian.AppendUint32(to, uint32(len(payload))<<8|uint32(kind)), flags)
	return append(binary.BigEndian.AppendUint32(to, stream), payload...)
}

// readGRPCResponse returns the body. It decodes no header: a call that fails has no message.
func readGRPCResponse(conn io.ReadWriter) ([]byte, error) {
	var body bytes.Buffer
	for in := bufio.NewReader(io.LimitReader(conn, maxProbeResponse)); ; {
		var head [9]byte
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return nil, err
		}

		size, kind, flags, payload := binary.BigEndian.Uint32(head[:])>>8, head[3], head[4], io.Discard
		if size > maxFrameSize || kind == frameReset {
			return nil, errors.New("the server has refused the call, or does not speak HTTP/2 without TLS")
		} else if kind == frameData {
			payload = &body
		}

		_, err := io.CopyN(payload, in, int64(size))
		if err == nil && kind == frameSettings && flags&flagAck == 0 {
			_, _ = conn.Write(appendFrame(nil, frameSettings, flagAck, 0, nil)) // the answer may be there already
		}
		if err != nil || (kind == frameData || kind == frameHeaders) && flags&flagEndStream != 0 {
			return body.Bytes(), err
		}
	}
}
