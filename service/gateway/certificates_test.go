package gateway_test

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestHostGetsItsOwnCertificateAndAValidOneWins(t *testing.T) {
	inLab(t, func(l *lab) {
		a := newTestAuthority("ca")
		issue := func(label string, life time.Duration, names ...string) tls.Certificate {
			cert, key, _ := a.Issue(label, life, names...)
			return must(tls.X509KeyPair(cert, key))
		}

		server := &gateway.ServerTLS{
			Certificates: []tls.Certificate{
				issue("old", time.Hour, "*.shop.test", "api.shop.test"),
				issue("new", 20*time.Hour, "*.shop.test"),
			},
			HostCertificates: map[string][]tls.Certificate{
				"Ours.shop.test": {issue("ours-old", time.Hour, "*.shop.test"), issue("ours-new", 20*time.Hour, "*.shop.test")},
				"lazy.shop.test": {issue("lazy", time.Hour, "*.shop.test", "bank.test")},
				"odd.shop.test":  {issue("odd", time.Hour)},
				"*.blog.test":    {issue("blog", time.Hour, "*.blog.test")},
				"odd.test":       {issue("wrong", time.Hour)},
			},
		}

		l.open(gateway.Config{}, gateway.Spec{Listeners: []gateway.Listener{httpsOn443("", server)}})
		for later := range 2 {
			for asked, want := range map[string][2]string{
				"www.shop.test":  {"old", "new"},
				"api.shop.test":  {"old", "new"},
				"ours.shop.test": {"ours-old", "ours-new"},
				"lazy.shop.test": {"lazy", "lazy"},
				"bank.test":      {"old", "old"},
				"odd.shop.test":  {"old", "new"},
				"a.blog.test":    {"blog", "blog"},
				"a.b.blog.test":  {"old", "old"},
				"odd.test":       {"wrong", "wrong"},
			} {
				expect(l, "certificate for "+asked, l.servedName(asked), want[later])
			}

			time.Sleep(2 * time.Hour)
		}

		server.Certificates = nil
		l.setSpec(gateway.Spec{Listeners: []gateway.Listener{httpsOn443("", server)}})
		expect(l, "with only bound ones", l.servedName("ours.shop.test")+"|"+l.servedName("www.shop.test"), "ours-new|")
	})
}
