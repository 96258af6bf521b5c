package etcdapi_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// lan hides that a network is in the process. On it, localhost resolves to the node's address.
type lan struct {
	clusterparts.Network
	host string
}

func (n lan) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	return n.Network.Listen(ctx, network, strings.Replace(addr, "localhost", n.host, 1))
}

func (l *lab) lan() lan {
	host, _, _ := net.SplitHostPort(l.Addr("n0"))
	return lan{l.Network("n0"), host}
}

func (l *lab) openOnLAN(cfg etcdapi.Config) (*etcdapi.Server, error) {
	cfg.Store, cfg.Network, cfg.PasswordCost = l.Node("n0"), l.lan(), 4
	s, err := etcdapi.Open(cfg)
	if err == nil {
		l.Cleanup(func() { s.Close() })
	}
	return s, err
}

func issueFor(ca *certs.Authority, host string) []tls.Certificate {
	cert, key, err := ca.Issue("root", time.Hour, host)
	return []tls.Certificate{must(tls.X509KeyPair(cert, must(key, err)))}
}

func TestPlainPortBeyondLoopbackNeedsInsecure(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		host := l.lan().host
		secured := &tls.Config{Certificates: issueFor(must(certs.NewAuthority("ca", time.Hour)), host)}
		further := []etcdapi.Listener{{Addr: "localhost:4001"}}
		for _, c := range []struct {
			path string
			cfg  etcdapi.Config
		}{
			{"Listen", etcdapi.Config{Listen: host + ":2379"}},
			{"Listen", etcdapi.Config{Listen: ":2379"}},
			{"Listen", etcdapi.Config{Listen: "localhost:2379"}},
			{"Listeners[0].Addr", etcdapi.Config{Listen: host + ":2379", TLS: secured, Listeners: further}},
		} {
			_, err := l.openOnLAN(c.cfg)
			fault, isField := errors.AsType[*clusterparts.FieldError](err)
			if !isField || fault.Path != c.path || !strings.Contains(fault.Reason, "Insecure") {
				l.Fatalf("%+v: %v", c.cfg, err)
			}

			c.cfg.Insecure = true
			s := must(l.openOnLAN(c.cfg))
			l.expectAnswer(s.Addrs()[len(c.cfg.Listeners)], "/v3/kv/put", "", `{"key":"YQ=="}`, "^200")
			s.Close()
		}

		monitors := []etcdapi.Listener{{Addr: host + ":2381", MonitoringOnly: true}}
		s := must(l.openOnLAN(etcdapi.Config{Listen: host + ":2379", TLS: secured, Listeners: monitors}))
		l.expectAnswer(s.Addrs()[1], "/livez", "", "", "^200")
	})
}

func TestOnlyACheckedCertificateIsACredential(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		host, ca := l.lan().host, must(certs.NewAuthority("ca", time.Hour))
		own, accept := issueFor(ca, host), func(tls.ConnectionState) error { return nil }
		for name, c := range map[string]struct {
			server *tls.Config
			client []tls.Certificate
			want   codes.Code
		}{
			"not asked": {&tls.Config{}, own, codes.PermissionDenied},
			"requested": {&tls.Config{ClientAuth: tls.RequestClientCert}, own, codes.PermissionDenied},
			"any":       {&tls.Config{ClientAuth: tls.RequireAnyClientCert}, own, codes.PermissionDenied},
			"not given": {&tls.Config{ClientAuth: tls.VerifyClientCertIfGiven}, nil, codes.PermissionDenied},
			"given":     {&tls.Config{ClientAuth: tls.VerifyClientCertIfGiven}, own, codes.OK},
			"own check": {&tls.Config{ClientAuth: tls.RequireAnyClientCert, VerifyConnection: accept}, own, codes.OK},
		} {
			c.server.Certificates, c.server.ClientCAs = own, ca.Pool()
			chosen := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
				return c.server, nil
			}}

			for _, server := range []*tls.Config{c.server, chosen} {
				s := must(l.openOnLAN(etcdapi.Config{Listen: host + ":2379", TLS: server}))
				client := l.dial(s, &tls.Config{RootCAs: ca.Pool(), Certificates: c.client})
				if _, err := client.Put(l.ctx, &pb.PutRequest{Key: []byte("k")}); status.Code(err) != c.want {
					l.Errorf("%s: %v, want %v", name, err, c.want)
				}
				s.Close()
			}
		}
	})
}

func TestPortForLoginsServesNobodyWhileAuthenticationIsOff(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		host, ca := l.lan().host, must(certs.NewAuthority("ca", time.Hour))
		secured := &tls.Config{Certificates: issueFor(ca, host)}
		s := must(l.openOnLAN(etcdapi.Config{Listen: host + ":443", TLS: secured}))
		trust := &tls.Config{RootCAs: ca.Pool()}
		remote, local := l.dial(s, trust), l.connectTo("n0")

		dial := l.Network("app").DialContext
		web := &http.Transport{DialContext: dial, TLSClientConfig: trust, DisableKeepAlives: true}
		for _, path := range strings.Fields(`kv/range kv/put kv/deleterange kv/txn kv/compaction lease/grant lease/revoke
			lease/timetolive lease/leases cluster/member/list cluster/member/remove maintenance/status maintenance/alarm
			maintenance/hashkv maintenance/snapshot auth/enable auth/user/add auth/user/list auth/role/add lock/lock
			lock/unlock election/campaign election/leader election/observe`) {
			body := strings.NewReader(`{"key":"YQ==","name":"YQ==","TTL":60,"lease":0}`)
			request := must(http.NewRequestWithContext(l.ctx, http.MethodPost, "https://"+host+"/v3/"+path, body))
			response := must(web.RoundTrip(request))
			response.Body.Close()
			if response.StatusCode != http.StatusForbidden {
				l.Errorf("%s: %s", path, response.Status)
			}
		}

		watchKey := createRequest(&pb.WatchCreateRequest{Key: []byte("k")})
		watch := must(remote.Watch(l.ctx))
		must(0, watch.Send(watchKey))
		if r, err := watch.Recv(); err == nil && !r.Canceled {
			l.Errorf("a stranger watches: %v", r)
		}

		must(local.UserAdd(l.ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
		must(local.UserGrantRole(l.ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		must(local.AuthEnable(l.ctx, &pb.AuthEnableRequest{}))
		token := must(remote.Authenticate(l.ctx, &pb.AuthenticateRequest{Name: "root", Password: "secret"})).Token
		asRoot := metadata.AppendToOutgoingContext(l.ctx, "token", token)
		must(remote.Put(asRoot, &pb.PutRequest{Key: []byte("k")}))
		watch = must(remote.Watch(asRoot))
		must(0, watch.Send(watchKey))
		must(watch.Recv())

		must(remote.AuthDisable(asRoot, &pb.AuthDisableRequest{}))
		must(local.Put(l.ctx, &pb.PutRequest{Key: []byte("k")}))
		if r, err := watch.Recv(); err == nil {
			l.Errorf("the watch outlives the login: %v", r)
		}
		_, err := remote.Range(asRoot, &pb.RangeRequest{Key: []byte("k")})
		if status.Code(err) != codes.PermissionDenied {
			l.Errorf("reading after the login has ended: %v", err)
		}
	})
}

func TestWebPageCannotDriveLoopback(t *testing.T) {
	store := must(raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1}))
	defer store.Close()
	must(store.Put(t.Context(), "k", nil))

	ca := must(certs.NewAuthority("ca", time.Hour))
	s := must(etcdapi.Open(etcdapi.Config{
		Store: store, Listen: "127.0.0.1:0", Hosts: []string{"listed.example"},
		Listeners: []etcdapi.Listener{
			{Addr: "127.0.0.1:0", MonitoringOnly: true},
			{Addr: "127.0.0.1:0", TLS: &tls.Config{Certificates: issueFor(ca, "127.0.0.1")}},
		},
	}))
	defer s.Close()

	addrs := s.Addrs()
	plain, monitor, secured := "http://"+addrs[0].String(), "http://"+addrs[1].String(), "https://"+addrs[2].String()
	web := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool()}, DisableKeepAlives: true}
	for _, c := range []struct {
		method, url, host, site string
		want                    int
	}{
		{"POST", plain + "/v3/kv/range", "localhost:2379", "", 200},
		{"POST", plain + "/v3/kv/range", "listed.example", "", 200},
		{"POST", plain + "/v3/kv/range", "page.example", "same-origin", 403},
		{"POST", plain + "/v3/kv/put", "localhost", "cross-site", 403},
		{"GET", plain + "/v3/kv/put", "localhost", "cross-site", 405},
		{"GET", monitor + "/metrics", "page.example", "", 403},
		{"GET", monitor + "/metrics", "listed.example", "", 200},
		{"POST", secured + "/v3/kv/range", "any.example", "", 200},
		{"POST", secured + "/v3/kv/put", "any.example", "cross-site", 403},
	} {
		request := must(http.NewRequestWithContext(t.Context(), c.method, c.url, strings.NewReader(`{"key":"aw=="}`)))
		request.Host = c.host
		request.Header.Set("Sec-Fetch-Site", c.site)
		response := must(web.RoundTrip(request))
		response.Body.Close()
		if response.StatusCode != c.want {
			t.Errorf("%+v: %s", c, response.Status)
		}
	}

	conn := must(grpc.NewClient("passthrough:///"+s.Addr().String(), grpc.WithAuthority("any.example"),
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	must(pb.NewKVClient(conn).Range(t.Context(), &pb.RangeRequest{Key: []byte("k")}))
}
