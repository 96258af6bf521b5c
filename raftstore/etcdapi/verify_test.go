package etcdapi_test

import (
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func TestChecksRunBesideGetConfigForClient(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		ca := must(certs.NewAuthority("ca", time.Hour))
		cert, key, err := ca.Issue("n0", time.Hour)
		chosen := &tls.Config{
			Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, must(key, err)))}, ServerName: "n0",
			RootCAs: ca.Pool(), ClientCAs: ca.Pool(), ClientAuth: tls.RequireAndVerifyClientCert,
		}

		var calls atomic.Int32
		s := l.serve("n0", etcdapi.Config{TLS: &tls.Config{
			GetConfigForClient:    func(*tls.ClientHelloInfo) (*tls.Config, error) { return chosen, nil },
			VerifyConnection:      func(tls.ConnectionState) error { calls.Add(1); return nil },
			VerifyPeerCertificate: func([][]byte, [][]*x509.Certificate) error { calls.Add(1); return nil },
		}})

		resuming := chosen.Clone()
		resuming.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		for range 2 {
			must(l.dial(s, resuming).Put(l.ctx, &pb.PutRequest{Key: []byte("k")}))
		}

		if n := calls.Load(); n != 4 {
			t.Errorf("%d calls of two checks for two connections", n)
		}
	})
}
