package client_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func newAuthority() *certs.Authority { return must(certs.NewAuthority("ca", time.Hour)) }

func issueTLS(ca *certs.Authority, name string) *tls.Config {
	cert, key, err := ca.Issue(name, time.Hour)
	return &tls.Config{Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, must(key, err)))}, RootCAs: ca.Pool()}
}

// inSecuredLab has a voter, n0, and gives the test its authority.
func inSecuredLab(t *testing.T, test func(*lab, *certs.Authority)) {
	var ca *certs.Authority
	inLab(t, 1, func(l *lab) { test(l, ca) }, raftstoretest.Configure(func(cfg *raftstore.Config) {
		if ca == nil {
			ca = newAuthority() // in virtual time
		}

		cfg.TLS, cfg.Permissions = issueTLS(ca, cfg.Name), raftstore.Permissions{
			{Name: "n0", Write: []string{""}},
			{Name: "n1", Write: []string{"edge/"}},
			{Name: "admin", Write: []string{""}},
			{Name: "app", Write: []string{"app/"}, Read: []string{"config/"}, ClientOnly: true},
			{Name: "reader", Read: []string{""}},
		}
	}))
}

func TestPermissionsHoldForEachCall(t *testing.T) {
	inSecuredLab(t, func(l *lab, ca *certs.Authority) {
		app := l.openClient(client.Config{TLS: issueTLS(ca, "app")}, "n0")
		admin := l.openClient(client.Config{TLS: issueTLS(ca, "admin")}, "n0")
		foreign := must(admin.Grant(l.ctx, time.Hour)).ID()
		must(admin.Put(l.ctx, "secret", []byte("s"), raftstore.OnLease(foreign)))
		must(admin.Put(l.ctx, "config/a", nil))
		all := raftstore.Range{}
		guess := raftstore.If(raftstore.Cond{Key: "secret", Field: raftstore.Value, Bytes: []byte("s")})
		denied := map[string]error{
			"Get":                errorOf(app.Get(l.ctx, "secret")),
			"Query":              errorOf(app.Query(l.ctx, raftstore.Query{})),
			"Count":              errorOf(app.Count(l.ctx, all)),
			"Put":                errorOf(app.Put(l.ctx, "config/a", nil)),
			"Delete":             errorOf(app.Delete(l.ctx, "config/a")),
			"a condition":        errorOf(app.Put(l.ctx, "app/a", nil, guess)),
			"a branch":           errorOf(app.Txn(l.ctx, raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.GetKey, Key: "secret"}}})),
			"Update":             errorOf(app.Update(l.ctx, func(tx *raftstore.Tx) error { tx.Get("secret"); return nil })),
			"KeepAlive":          errorOf(app.KeepAlive(l.ctx, foreign)),
			"Revoke":             app.Revoke(l.ctx, foreign),
			"LeaseKeys":          errorOf(app.LeaseKeys(l.ctx, foreign)),
			"Lock":               errorOf(app.Lock(l.ctx, "l")),
			"TryLock":            errorOf(app.TryLock(l.ctx, "l")),
			"Lead":               app.Lead(l.ctx, "l", nil, func(context.Context, *raftstore.Held) error { return nil }),
			"Compact":            app.Compact(l.ctx, 2),
			"Backup":             errorOf(app.Backup(l.ctx, io.Discard)),
			"BackupLocal":        errorOf(app.BackupLocal(l.ctx, io.Discard)),
			"Forget":             app.Forget(l.ctx, "n0"),
			"TransferLeadership": app.TransferLeadership(l.ctx, ""),
		}

		_, denied["Grant"] = l.openClient(client.Config{TLS: issueTLS(ca, "reader")}, "n0").Grant(l.ctx, time.Hour)
		_, _, denied["Hash"] = app.Hash(l.ctx, 0)
		for _, denied["Range"] = range app.Range(l.ctx, all) {
			break
		}

		for _, denied["Watch"] = range app.Watch(l.ctx, all) {
			break
		}

		for _, denied["History"] = range app.History(l.ctx, all, 1) {
			break
		}

		for call, err := range denied {
			l.expectError(call, err, raftstore.ErrDenied)
		}

		must(app.Get(l.ctx, "config/a"))
		held, own := must(app.Lock(l.ctx, "app/l")), must(app.Grant(l.ctx, 3*time.Second))
		time.Sleep(10 * time.Second)
		must(app.Put(l.ctx, "app/a", nil, raftstore.If(held.Fence()), raftstore.OnLease(own.ID())))
		l.check(held.Release(l.ctx))
		l.check(admin.Revoke(l.ctx, own.ID()))
	})
}

func TestWhoIsRefused(t *testing.T) {
	inSecuredLab(t, func(l *lab, ca *certs.Authority) {
		forged := issueTLS(newAuthority(), "admin")
		forged.RootCAs = ca.Pool()
		for what, c := range map[string]struct {
			tls  *tls.Config
			want error
		}{
			"no TLS": {nil, raftstore.ErrCertificate}, "another authority": {forged, raftstore.ErrCertificate},
			"an untrusted server": {issueTLS(newAuthority(), "admin"), raftstore.ErrCertificate},
			"an unknown name":     {issueTLS(ca, "nobody"), raftstore.ErrDenied},
		} {
			began := time.Now()
			l.expectError(what, l.openClient(client.Config{TLS: c.tls}, "n0").WaitReady(l.ctx), c.want)
			if time.Since(began) > time.Second {
				l.Errorf("%s: refused only after %v", what, time.Since(began))
			}
		}

		err := l.openClient(client.Config{}, "n0").WaitReady(l.ctx)
		if !strings.Contains(fmt.Sprint(err), "needs a certificate, or a token") {
			l.Errorf("the error of a client without TLS names no remedy: %v", err)
		}

		edge := l.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
		l.Ready()
		l.expectError("by a restricted node",
			l.openClient(client.Config{TLS: issueTLS(ca, "admin")}, edge).WaitReady(l.ctx), raftstore.ErrDenied)

		spy := must(raftstore.Open(raftstore.Config{
			Name: "app", Dir: "data", FS: disk.New(), Network: l.Network("app"), Listen: ":7000", Advertise: "app:7000",
			TLS: issueTLS(ca, "app"), Join: []string{l.Addr("n0")}, Learner: true,
		}))
		defer spy.Close()
		if err := spy.WaitReady(l.within(5 * time.Second)); err == nil || len(l.Leader().Peers()) != 2 {
			l.Errorf("a client has joined as a node: %v", l.Leader().Peers())
		}
	})
}

// addWithTTL is an encoded transaction that adds 1 to the key k, with a TTL.
const addWithTTL = "\x00\x01\x85\x01\x01\x7f\x00\x00\x01k\x00\x00\x00\x00\x00\x00\x00\x00\x00"

// FuzzRequest sends a node any request. It must answer, and go on serving.
func FuzzRequest(f *testing.F) {
	store := must(raftstore.Open(raftstore.Config{Name: "n", Dir: "data", FS: disk.New(), BootstrapExpect: 1}))
	f.Cleanup(func() { store.Close() })

	dialer := rpc.Dialer{Network: clusterparts.SystemNetwork{}}
	session := must(dialer.Dial(f.Context(), store.AdvertisedHost()))
	f.Cleanup(session.Close)

	for call := range byte(28) {
		f.Add([]byte{call})
		f.Add([]byte{call, 0, 0, 1, 'k', 0})
	}

	f.Add([]byte("\x07\x00\x01\x02\x01k\x00\x00\x01\x01v\x00\x00\x00\x00\x00\x00"))
	f.Add([]byte("\x07" + addWithTTL))
	f.Add([]byte("\x86" + addWithTTL))
	f.Fuzz(func(t *testing.T, request []byte) {
		if len(request) == 0 {
			return
		}

		call := must(session.Start(t.Context(), request, false))
		defer call.Close()
		defer time.AfterFunc(5*time.Millisecond, call.Cancel).Stop() // some calls wait

		for isLast := false; !isLast; {
			var err error
			_, isLast, err = call.Receive(t.Context())
			if err != nil {
				t.Fatal(err)
			}
		}

		if err := store.Err(); err != nil {
			t.Fatal(err)
		}
	})
}
