package conformance

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/gateway-api-conformance-images/echo-basic/grpcechoserver"
	"sigs.k8s.io/gateway-api-conformance-images/echo-basic/tcpserver"
	"sigs.k8s.io/gateway-api-conformance-images/echo-basic/udpechoserver"
)

// The ports of the suite's images.
const (
	plainPort = "3000"
	h2cPort   = "3001"
	tlsPort   = "8443"
	udpPort   = "8080"
	dnsPort   = "53"
)

// echoPod answers as the suite's image echo-basic does, or as its CoreDNS. The image's own code cannot be used: it
// listens on all addresses and keeps the pod's name in a global variable.
type echoPod struct {
	namespace, name, service string
	addr                     string

	stopped context.Context
	stop    context.CancelFunc
	wg      sync.WaitGroup

	mu       sync.Mutex
	log      []logLine
	attempts map[string]int // by the ID of a request that asks to fail
}

type logLine struct {
	at   time.Time
	text string
}

// startEchoPod opens the ports that the pod's image and environment ask for. files are its mounts, by path.
func startEchoPod(pod *corev1.Pod, files map[string][]byte) (*echoPod, error) {
	container := pod.Spec.Containers[0]
	env := map[string]string{}
	for _, variable := range container.Env {
		env[variable.Name] = variable.Value
	}

	secure, err := loadServerTLS(env, files)
	if err != nil {
		return nil, err
	}

	e := &echoPod{
		namespace: pod.Namespace,
		name:      pod.Name,
		service:   env["SERVICE_NAME"],
		addr:      pod.Status.PodIP,
		attempts:  map[string]int{},
	}

	e.stopped, e.stop = context.WithCancel(context.Background())
	switch {
	case strings.Contains(container.Image, "coredns"):
		err = e.listenUDP(dnsPort, answerDNS)
	case env["UDP_ECHO_SERVER"] != "":
		err = e.listenUDP(udpPort, e.answerDatagram)
	case env["GRPC_ECHO_SERVER"] != "":
		err = e.listenTCP(plainPort, nil, e.serveGRPC)
		if secure != nil {
			secure.NextProtos = []string{"h2"}
			err = errors.Join(err, e.listenTCP(tlsPort, secure, e.serveGRPC))
		}
	case env["TCP_ECHO_SERVER"] != "":
		err = e.listenTCP(cmp.Or(env["TCP_PORT"], plainPort), nil, e.serveLines)
		if secure != nil {
			err = errors.Join(err, e.listenTCP(tlsPort, secure, e.serveLines))
		}
	default:
		err = errors.Join(e.listenTCP(plainPort, nil, e.serveHTTP), e.listenTCP(h2cPort, nil, e.serveH2C))
		if secure != nil {
			secure.NextProtos = []string{"h2", "http/1.1"}
			err = errors.Join(err, e.listenTCP(tlsPort, secure, e.serveHTTP))
		}
	}

	if err != nil {
		e.close()
		return nil, err
	}

	return e, nil
}

// loadServerTLS returns nil for a pod without a certificate.
func loadServerTLS(env map[string]string, files map[string][]byte) (*tls.Config, error) {
	if env["TLS_SERVER_CERT"] == "" {
		return nil, nil
	}

	// The image's HTTP server and its TCP server spell the variable differently.
	keyFile := cmp.Or(env["TLS_SERVER_PRIVKEY"], env["TLS_SERVER_PRIV_KEY"])
	certificate, err := tls.X509KeyPair(files[env["TLS_SERVER_CERT"]], files[keyFile])
	if err != nil {
		return nil, err
	}

	config := &tls.Config{Certificates: []tls.Certificate{certificate}}
	if file := env["TLS_CLIENT_CACERTS"]; file != "" {
		config.ClientAuth, config.ClientCAs = tls.VerifyClientCertIfGiven, x509.NewCertPool()
		if !config.ClientCAs.AppendCertsFromPEM(files[file]) {
			return nil, fmt.Errorf("no certificate in %s", file)
		}
	}

	return config, nil
}

func (e *echoPod) close() {
	e.stop()
	e.wg.Wait()
}

func (e *echoPod) writeLog(format string, args ...any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.log = append(e.log, logLine{time.Now(), fmt.Sprintf(format, args...)})
}

func (e *echoPod) readLog(since time.Time) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	var text strings.Builder
	for _, line := range e.log {
		if !line.at.Before(since) {
			fmt.Fprintln(&text, line.text)
		}
	}
	return text.String()
}

// listenTCP starts serve, which must return once the pod is stopped.
func (e *echoPod) listenTCP(port string, secure *tls.Config, serve func(net.Listener)) error {
	l, err := net.Listen("tcp", net.JoinHostPort(e.addr, port))
	if err != nil {
		return err
	}
	if secure != nil {
		l = tls.NewListener(l, secure)
	}
	e.wg.Go(func() { serve(l) })
	return nil
}

func (e *echoPod) serveLines(l net.Listener) {
	context.AfterFunc(e.stopped, func() { l.Close() })
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		e.wg.Go(func() { e.answerLines(conn) })
	}
}

func (e *echoPod) answerLines(conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(e.stopped, func() { conn.Close() })()

	seen := tcpserver.TCPAssertions{
		Context: tcpserver.Context{
			Namespace: e.namespace,
			Pod:       e.name,
			Service:   e.service,
			TCPPort:   plainPort,
			TLSPort:   tlsPort,
		},
	}

	if secure, ok := conn.(*tls.Conn); ok {
		if secure.Handshake() != nil {
			return
		}

		state := secure.ConnectionState()
		seen.IsTLS = true
		seen.TLSAssertion = &tcpserver.TLSAssertions{
			Version:            tls.VersionName(state.Version),
			ServerName:         state.ServerName,
			NegotiatedProtocol: state.NegotiatedProtocol,
			Curves:             state.CurveID.String(),
			CipherSuite:        tls.CipherSuiteName(state.CipherSuite),
		}
	}

	io.WriteString(conn, tcpserver.WelcomeMessage)
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		switch lines.Text() {
		case "PING":
			fmt.Fprintln(conn, "PONG")
		case "IS_TLS":
			fmt.Fprintln(conn, seen.IsTLS)
		case "TEST":
			json.NewEncoder(conn).Encode(seen)
		}
	}
}

func (e *echoPod) listenUDP(port string, answer func(request []byte) ([]byte, error)) error {
	conn, err := net.ListenPacket("udp", net.JoinHostPort(e.addr, port))
	if err != nil {
		return err
	}

	context.AfterFunc(e.stopped, func() { conn.Close() })
	e.wg.Go(func() {
		for buffer := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(buffer)
			if err != nil {
				return
			}
			if reply, err := answer(buffer[:n]); err == nil {
				conn.WriteTo(reply, from)
			}
		}
	})

	return nil
}

func (e *echoPod) answerDatagram(request []byte) ([]byte, error) {
	return json.Marshal(udpechoserver.EchoResponse{
		Request: string(request),
		Context: udpechoserver.Context{Namespace: e.namespace, Pod: e.name, Service: e.service},
	})
}

// answerDNS gives every query an empty answer, which is all that the suite waits for. It forwards nothing.
func answerDNS(request []byte) ([]byte, error) {
	var query dns.Msg
	if err := query.Unpack(request); err != nil {
		return nil, err
	}
	return new(dns.Msg).SetReply(&query).Pack()
}

func (e *echoPod) serveGRPC(l net.Listener) {
	server := grpc.NewServer()
	grpcechoserver.RegisterGrpcEchoServer(server, grpcEcho{pod: e})
	context.AfterFunc(e.stopped, server.Stop)
	server.Serve(l)
}

// grpcEcho leaves EchoThree unimplemented, as the image does.
type grpcEcho struct {
	grpcechoserver.UnimplementedGrpcEchoServer
	pod *echoPod
}

func (g grpcEcho) Echo(ctx context.Context, request *grpcechoserver.EchoRequest) (*grpcechoserver.EchoResponse, error) {
	seen := &grpcechoserver.Assertions{
		Context: &grpcechoserver.Context{Namespace: g.pod.namespace, Pod: g.pod.name, ServiceName: g.pod.service},
	}
	seen.FullyQualifiedMethod, _ = grpc.Method(ctx)

	headers, _ := metadata.FromIncomingContext(ctx)
	seen.Authority = strings.Join(headers[":authority"], ",")
	for name, values := range headers {
		for _, value := range values {
			seen.Headers = append(seen.Headers, &grpcechoserver.Header{Key: name, Value: value})
		}
	}

	return &grpcechoserver.EchoResponse{Assertions: seen, Request: request}, nil
}

func (g grpcEcho) EchoTwo(
	ctx context.Context, request *grpcechoserver.EchoRequest,
) (*grpcechoserver.EchoResponse, error) {
	return g.Echo(ctx, request)
}
