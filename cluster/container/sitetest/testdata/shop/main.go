// Command shop is the Go service of the test. It repeats no request to Redis, and one to PostgreSQL only on a
// connection that was idle.
//
//	shop migrate    the init container: makes the table, and leaves a note
//	shop counter    the sidecar: counts orders in Redis
//	shop            takes orders
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

var version string // from the linker

func main() {
	switch strings.Join(os.Args[1:], " ") {
	case "migrate":
		for {
			_, err := query("CREATE TABLE IF NOT EXISTS orders (id bigint PRIMARY KEY)")
			if err == nil {
				break
			}
			log.Print(err)
			time.Sleep(200 * time.Millisecond)
		}

		if err := os.WriteFile("/notes/migrated", nil, 0o644); err != nil {
			log.Fatal(err)
		}
	case "counter":
		handle("/healthz", func(*http.Request) (string, error) { return "", nil })
		handle("/count", countOrder)
		serve(":9000")
	default:
		if _, err := os.Stat("/notes/migrated"); err != nil {
			log.Fatal(err)
		}
		handle("/healthz", func(*http.Request) (string, error) { return "", nil })
		handle("PUT /api/orders/{id}", takeOrder)
		handle("GET /api/orders", func(*http.Request) (string, error) {
			return query("SELECT count(*) || ' ' || sum(id) FROM orders")
		})
		serve(":8080")
	}
}

func handle(pattern string, answer func(*http.Request) (string, error)) {
	http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		text, err := answer(r)
		if err != nil {
			http.Error(w, os.Getenv("POD")+": "+err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, text)
	})
}

func serve(addr string) {
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	server := &http.Server{Addr: addr}
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()

	<-stopping.Done()
	if err := server.Shutdown(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func takeOrder(r *http.Request) (string, error) {
	id, err := strconv.Atoi(r.PathValue("id"))
	if err == nil {
		_, err = query(fmt.Sprintf("INSERT INTO orders VALUES (%d) ON CONFLICT DO NOTHING", id))
	}
	if err != nil {
		return "", err
	}

	response, err := http.Get("http://localhost:9000/count")
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	if text, err := io.ReadAll(response.Body); err != nil || response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("the sidecar says %q, %v", text, err)
	}

	return version + " " + os.Getenv("POD"), nil
}

// countOrder looks the name up and connects for each order, so that a gap in DNS or in the service's rules fails it.
func countOrder(*http.Request) (string, error) {
	c, err := net.DialTimeout("tcp", "redis:6379", 20*time.Second)
	if err != nil {
		return "", err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(20 * time.Second))
	fmt.Fprint(c, "INCR orders\r\n")

	answer, err := bufio.NewReader(c).ReadString('\n')
	if err != nil || answer[0] != ':' {
		return "", fmt.Errorf("Redis says %q, %v", answer, err)
	}

	return answer, nil
}
