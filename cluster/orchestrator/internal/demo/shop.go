package demo

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// The demo's image has this very program, under that name. So the demo needs neither a compiler nor the Internet.
const shopProgram = "/demo-shop"

// Main returns at once, unless this is one of the demo's containers.
func Main() {
	if len(os.Args) != 2 || os.Args[0] != shopProgram {
		return
	}

	server := &http.Server{Addr: ":8080", Handler: newFrontend(), ReadHeaderTimeout: time.Minute}
	if os.Args[1] == "database" {
		server.Handler = http.HandlerFunc(serveDatabase)
	}

	log.Printf("the shop's %s starts on %s", os.Args[1], server.Addr)

	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()

	<-stopping.Done()
	if err := server.Shutdown(context.Background()); err != nil {
		log.Fatal(err)
	}

	os.Exit(0)
}

func newFrontend() http.Handler {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: "database:8080"})
			r.Out.SetBasicAuth("shop", os.Getenv("PASSWORD"))
		},
		ModifyResponse: func(r *http.Response) error {
			r.Header.Set("Version", os.Getenv("VERSION"))
			return nil
		},
	}
}

// serveDatabase confirms an order once it is on the disk.
func serveDatabase(w http.ResponseWriter, r *http.Request) {
	const orders = "/data/orders"
	if _, password, _ := r.BasicAuth(); password == "" || password != os.Getenv("PASSWORD") {
		http.Error(w, "wrong password", http.StatusUnauthorized)
		return
	} else if r.Method == http.MethodGet {
		http.ServeFile(w, r, orders)
		return
	}

	file, err := os.OpenFile(orders, os.O_WRONLY|os.O_CREATE|os.O_APPEND|os.O_SYNC, 0o600)
	if err == nil {
		defer file.Close()
		_, err = fmt.Fprintln(file, r.URL.Path)
	}

	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}
