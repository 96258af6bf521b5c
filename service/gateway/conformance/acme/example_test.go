package acme_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/caddyserver/certmagic"
	"go.uber.org/zap"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// certmagic obtains a certificate, stores it and renews it; the gateway asks for it in each handshake. The issuer here
// is a private authority in this process, so the example contacts no host.
func Example_certmagic() {
	dir, err := os.MkdirTemp("", "certificates")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	issuer := newPrivateIssuer()

	var magic *certmagic.Config
	cache := certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return magic, nil },
		Logger:           zap.NewNop(),
	})
	defer cache.Stop()

	magic = certmagic.New(cache, certmagic.Config{
		Issuers: []certmagic.Issuer{issuer},
		Storage: &certmagic.FileStorage{Path: dir},
		OCSP:    certmagic.OCSPConfig{DisableStapling: true},
		Logger:  zap.NewNop(),
	})

	routes, err := gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Addr: "127.0.0.1:0", TLS: &gateway.ServerTLS{}}}, // no certificates of its own
		Routes: []gateway.Route{{
			Name:    "shop",
			Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "welcome") }),
		}},
	})
	if err != nil {
		log.Fatal(err)
	}

	gw, err := gateway.Open(gateway.Config{Routes: routes, GetCertificate: magic.GetCertificate})
	if err != nil {
		log.Fatal(err)
	}
	defer gw.Close()

	if err := magic.ManageSync(context.Background(), []string{"shop.example.com"}); err != nil {
		log.Fatal(err)
	}

	client := &http.Client{Transport: &http.Transport{
		TLSClientConfig: &tls.Config{ServerName: "shop.example.com", RootCAs: issuer.roots},
	}}
	defer client.CloseIdleConnections()

	response, err := client.Get("https://" + gw.Addr().String())
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()

	body, _ := io.ReadAll(response.Body)
	certificate := response.TLS.PeerCertificates[0]
	fmt.Printf("%s, from %v, signed by %s\n", body, certificate.DNSNames, certificate.Issuer.CommonName)
	// Output: welcome, from [shop.example.com], signed by Example CA
}

// With a public authority the gateway must listen before a certificate is ordered, since the authority validates the
// name by connecting to it: on port 443 (TLS-ALPN-01), which GetCertificate answers, or on port 80 (HTTP-01), which
// takes a route. This example is compiled but not run.
func Example_letsEncrypt() {
	// Renewals use certmagic's defaults, so the account is set there.
	certmagic.DefaultACME.CA = certmagic.LetsEncryptStagingCA
	certmagic.DefaultACME.Email, certmagic.DefaultACME.Agreed = "admin@example.com", true
	magic := certmagic.NewDefault()
	issuer := magic.Issuers[0].(*certmagic.ACMEIssuer)

	routes, err := gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{
			{Name: "http", Addr: ":80"},
			{Name: "https", Addr: ":443", TLS: &gateway.ServerTLS{}},
		},
		Routes: []gateway.Route{
			{
				Name:      "challenges",
				Listeners: []string{"http"},
				Matches:   []gateway.Match{{Prefix: "/.well-known/acme-challenge"}},
				Handler:   issuer.HTTPChallengeHandler(http.NotFoundHandler()),
			},
			// Routes with Hosts are tried before those without, whatever their paths. If this one gets Hosts,
			// "challenges" needs the same, or HTTP-01 is redirected and fails.
			{Name: "to-https", Listeners: []string{"http"}, Redirect: &gateway.Redirect{Scheme: "https"}},
			{Name: "shop", Listeners: []string{"https"}, Backends: []gateway.Backend{{Addrs: []string{"127.0.0.1:8080"}}}},
		},
	})
	if err != nil {
		log.Fatal(err)
	}

	gw, err := gateway.Open(gateway.Config{Routes: routes, GetCertificate: magic.GetCertificate})
	if err != nil {
		log.Fatal(err)
	}
	defer gw.Close()

	if err := magic.ManageSync(context.Background(), []string{"shop.example.com"}); err != nil {
		log.Fatal(err)
	}

	<-gw.Done()
}
