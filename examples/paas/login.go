package main

import (
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/loopback"
)

// login reports whether a request may use the API, and so run programs as the node's user.
type login func(*http.Request) bool

func chooseLogin(apiAddr, password string, insecure bool) (login, error) {
	switch {
	case password != "":
		return func(r *http.Request) bool {
			_, given, _ := r.BasicAuth()
			return subtle.ConstantTimeCompare([]byte(given), []byte(password)) == 1
		}, nil
	case insecure:
		return func(*http.Request) bool { return true }, nil
	case loopback.IsExposed(nil, apiAddr):
		return nil, fmt.Errorf("-api %s is not on loopback; set $PASSWORD, or give -insecure", apiAddr)
	case runtime.GOOS != "linux":
		return nil, errors.New("only Linux tells which user calls the API; set $PASSWORD, or give -insecure")
	}

	return isFromOwnUser, nil
}

func (admits login) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !admits(r) {
			http.Error(w, "the API needs the node's $PASSWORD or, if there is none, its user", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// isFromOwnUser looks the client's socket up in the kernel's tables. Root could become the node's user anyway.
func isFromOwnUser(r *http.Request) bool {
	client, err := netip.ParseAddrPort(r.RemoteAddr)
	server, isTCP := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if err != nil || !isTCP {
		return false
	}

	for _, path := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		table, _ := os.ReadFile(path) // a machine may lack IPv6
		for line := range strings.Lines(string(table)) {
			// A socket that its program has closed has no inode, and is listed as root's.
			const local, remote, uid, inode = 1, 2, 7, 9
			f := strings.Fields(line)
			if len(f) > inode && f[inode] != "0" && isAddr(f[local], client) && isAddr(f[remote], server.AddrPort()) {
				return f[uid] == "0" || f[uid] == strconv.Itoa(os.Geteuid())
			}
		}
	}

	return false
}

// isAddr reports whether a field of the tables is addr. The field has words of 32 bits in the machine's byte order.
func isAddr(field string, addr netip.AddrPort) bool {
	ip := addr.Addr().As16()
	var words string
	for i := 0; i < len(ip); i += 4 {
		words += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(ip[i:]))
	}

	asIPv6 := fmt.Sprintf("%s:%04X", words, addr.Port())
	return field == asIPv6 || addr.Addr().Unmap().Is4() && field == asIPv6[24:]
}
