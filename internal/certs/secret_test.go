package certs

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	oldSecret = "n0Qz7vJk2xWb9RfYh4LpUc8sTg1mEd6A"
	newSecret = "Zr5KqX1wB8yHn3VtG7jMc0PfD9uLs2Ek"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Nodes of different versions share a secret. Python's hashlib gives the same two keys.
func TestAllThatFollowsFromASecretIsFixed(t *testing.T) {
	secrets := CurrentSecrets(must(FromSecret("n1", oldSecret)).Clone())
	ca := secrets.cas[0]
	certificateHash := sha256.Sum256(ca.Certificate.Raw)

	for want, got := range map[string][]byte{
		"a00efada1622d41ef8d98c4337229c94e13e2368bbad73c3a13d62f2cc6ec352": ca.Key.(ed25519.PrivateKey).Seed(),
		"e957c41c3cddfb450a646e778f53d243ac421a204821461367b67daaa33421bf": secrets.GossipKeys()[0],
		"f60abe5cba9df7ba75a8d3f72843420ab54c5bbd3ba2727dd2f7a7a96ea309de": certificateHash[:],
	} {
		if hex.EncodeToString(got) != want {
			t.Errorf("got %x, want %s", got, want)
		}
	}
}

func TestSecretWorksWithAnyClock(t *testing.T) {
	cfg := must(FromSecret("n1", oldSecret))
	chain := must(x509.ParseCertificates(cfg.Certificates[0].Certificate[0]))

	for _, year := range []int{1970, 2500} {
		cfg.Time = func() time.Time { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC) }
		if _, err := Verify(cfg, chain); err != nil {
			t.Errorf("in %d: %v", year, err)
		}
	}
}

// An intermediate with the name of the new secret's CA would keep a connection open after the old secret is withdrawn.
func TestSecretAllowsNoIntermediate(t *testing.T) {
	cfg := must(FromSecret("n1", oldSecret+","+newSecret))
	cas := secretsIn(cfg).cas

	middle := must(NewCA(x509.Certificate{Subject: cas[1].Certificate.Subject}, Forever(), must(NewKey()), &cas[0]))
	leaf := must(middle.Sign(newTemplate("n2"), Forever(), must(NewKey()).Public()))
	if _, err := Verify(cfg, []*x509.Certificate{must(x509.ParseCertificate(leaf)), middle.Certificate}); err == nil {
		t.Error("the chain is accepted")
	}
}

// savedForms are ways to save the list of oldSecret and newSecret.
var savedForms = []string{
	"%s\n%s", "%s\n%s\n", "%s\r\n%s\r\n\x1a", "%s\r%s\r", "\ufeff%s\n\ufeff%s\n", "\n\n  %s\t\n\n%s\u00a0\n",
	"%s,%s", "%s, %s,", "%s %s", `"%s,%s"`, "'%s'\n\"%s\" \r\n", "“%s”\n`%s`\u200b", "```\n%s\n%s\n```\n",
	"# für alle\n%s # old\n%s\n#h4LpUc8sTg1mEd6AZr5KqX1wB8yHn3Vt\n", "%s\n%s\n%[1]s\n",
}

func TestSecretsAsPeopleSaveThem(t *testing.T) {
	texts := []string{"\xff\xfe" + strings.Join(strings.Split(oldSecret+"\r\n"+newSecret, ""), "\x00") + "\x00"}
	for _, form := range savedForms {
		texts = append(texts, fmt.Sprintf(form, oldSecret, newSecret))
	}

	for _, text := range texts {
		if got, err := parseSecrets([]byte(text)); !slices.Equal(got, []string{oldSecret, newSecret}) {
			t.Errorf("%q gives %q, %v", text, got, err)
		}
	}
}

func TestWeakSecretsAreRefused(t *testing.T) {
	var nine string
	for i := range 9 {
		nine += fmt.Sprintf("%s%d\n", oldSecret, i)
	}

	for cause, texts := range map[string][]string{
		"is empty":      {"", " \r\n", `""`, "#" + oldSecret},
		"fewer than":    {"hunter2", oldSecret[:21], "9f3c07be51a8d2646e0b7c19", "correct horse battery staple"},
		"secret 2 of 2": {oldSecret + "\nchangeme"},
		"ASCII":         {"\x9f\x83" + oldSecret, "é" + oldSecret},
		"as UTF-8":      {"\xff\xfea"},
		"larger":        {oldSecret + strings.Repeat("\n", maxSecretText)},
		"at most 8":     {nine},
		"not expanded": {
			"/etc/k8s/myapp/tls/raft-psk.txt", "./cfg/kv/psk-2026-q3.b64.txt", "/tmp/tmp.Xq3vB9zKw1/secret",
			"$(MYAPP_K8S_RAFT_PSK_B64)", "${MYAPP_K8S_RAFT_PSK_B64}",
		},
		"too weak": {
			strings.Repeat("a", 64), strings.Repeat("x7Kq", 16), strings.Repeat("changeme", 4),
			strings.Repeat("deadbeef", 8), strings.Repeat("0123456789abcdef", 2), strings.Repeat("A", 43) + "=",
			"ABCDEFGHIJKLMNOPQRSTUVWXYZ", "zyxwvutsrqponmlkjihgfedcba987654", "qwertyuiopasdfghjklzxcvbnm123456",
			"a1b2c3d4e5f6g7h8i9j0k1l2m3n4o5p6", "00112233445566778899aabbccddeeff", "000102030405060708090a0b0c0d0e0f",
			"00000000-0000-0000-0000-000000000000", "P@ssw0rd1234567890!@#$%^", "correct-horse-battery-staple",
			"correcthorsebatterystaple", "MyVeryLongProductionPassword2024!", "REPLACE_WITH_YOUR_CLUSTER_SECRET",
			"<put-your-shared-secret-here>", "${CLUSTER_SECRET_FROM_VAULT}", "/var/run/secrets/tickets/shared-key",
			"thequickbrownfoxjumpsoverthelazydog", "this-is-a-32-byte-long-test-key!", "my-super-secret-key-1234567890",
			base64.StdEncoding.EncodeToString([]byte("my-cluster-password\n")),
			base64.StdEncoding.EncodeToString([]byte("0123456789abcdef0123456789abcdef")),
		},
	} {
		for _, text := range texts {
			_, err := FromSecret("n1", text)
			if !errors.As(err, new(*clusterparts.FieldError)) || !strings.Contains(err.Error(), cause) {
				t.Errorf("%.50q: got %v, want a FieldError with %q", text, err, cause)
			} else if len(text) > 6 && strings.Contains(err.Error(), text[:7]) {
				t.Errorf("the error quotes the secret: %v", err)
			}
		}
	}
}

func TestRandomSecretsAreAccepted(t *testing.T) {
	scale.Gate(t)

	source := rand.NewChaCha8([32]byte{})
	random := make([]byte, 68)
	for range 10_000 {
		source.Read(random)
		for _, secret := range []string{
			hex.EncodeToString(random[:16]),
			hex.EncodeToString(random[:32]),
			base64.StdEncoding.EncodeToString(random[:32]),
			base64.RawURLEncoding.EncodeToString(random[:24]),
			base32.StdEncoding.EncodeToString(random)[:26], // as crypto/rand.Text
			fmt.Sprintf("%x-%x-%x-%x-%x", random[:4], random[4:6], random[6:8], random[8:10], random[10:16]),
			"clusterparts.founder." + base64.RawURLEncoding.EncodeToString(random),
		} {
			if _, err := parseSecrets([]byte(secret)); err != nil {
				t.Errorf("%s: %v", secret, err)
			}
		}
	}
}

func TestSecretWithWrongArguments(t *testing.T) {
	t.Chdir(t.TempDir())
	withSlash := "/" + oldSecret + "Zr5KqX1wB8="
	for file, isShown := range map[string]bool{"absent": true, oldSecret: false, withSlash: false} {
		_, err := LoadSecret("n1", file, nil)
		if !errors.Is(err, fs.ErrNotExist) || strings.Contains(err.Error(), file) != isShown {
			t.Errorf("the file %q: %v", file, err)
		}
	}

	tooLongForAName := strings.Repeat(oldSecret+",", 8)
	if _, err := LoadSecret("n1", tooLongForAName, nil); err == nil || strings.Contains(err.Error(), oldSecret) {
		t.Errorf("a list in place of the file: %v", err)
	}

	for _, file := range []string{"", "."} {
		if _, err := LoadSecret("n1", file, nil); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Errorf("the file %q: %v", file, err)
		}
	}

	for _, name := range []string{"", "\xff", strings.Repeat("n", 254)} {
		if _, err := FromSecret(name, oldSecret); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Errorf("the name %q: %v", name, err)
		}
	}
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestSecretFileIsFollowed(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		t.Chdir(dir)
		writeFile(t, "secret", oldSecret+"\n"+newSecret)
		cfg := must(LoadSecret("n1", "secret", slog.New(slog.NewTextHandler(&log, nil))))
		first := CurrentSecrets(cfg)
		t.Chdir(t.TempDir())

		hold := func(text string, reads int) (current *Secrets) {
			writeFile(t, dir+"/secret", text)
			for range reads {
				time.Sleep(reloadInterval)
				current = CurrentSecrets(cfg)
			}
			return current
		}

		if hold(oldSecret+"\n", 1) != first {
			t.Error("the first line was adopted before the second was written")
		}
		for _, text := range []string{"", "hunter2", oldSecret[:30], strings.Repeat(oldSecret, 1000)} {
			if hold(text, 4) != first {
				t.Errorf("%.40q was adopted", text)
			}
		}

		keys := hold(newSecret, 2).GossipKeys()
		if !slices.EqualFunc(keys, first.GossipKeys()[1:], bytes.Equal) {
			t.Error("the new secret was not adopted")
		}

		for text, want := range map[string]int{
			"stay in use": 4, "skipped a step": 1, "fingerprints": 2, oldSecret[:8]: 0, newSecret[:8]: 0, "hunter2": 0,
		} {
			if got := strings.Count(log.String(), text); got != want {
				t.Errorf("the log has %q %d times, want %d:\n%s", text, got, want, &log)
			}
		}
	})
}

func TestCertificateFilesAreFoundAfterChdir(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		issue := func(name string) {
			cert, key, err := must(NewAuthority("ca", time.Hour)).Issue(name, time.Hour)
			writeFile(t, dir+"/all.pem", string(cert)+string(must(key, err)))
		}

		issue("before")
		t.Chdir(dir)
		cfg := must(Load("all.pem", "all.pem", "all.pem", nil))
		t.Chdir(t.TempDir())

		issue("after")
		time.Sleep(reloadInterval)
		if got := must(cfg.GetConfigForClient(nil)).Certificates[0].Leaf.Subject.CommonName; got != "after" {
			t.Errorf("the certificate is that of %q", got)
		}
	})
}

// Any text gives either a FieldError, or a list that reads the same when it is saved again.
func FuzzParseSecrets(f *testing.F) {
	for _, form := range savedForms {
		f.Add(fmt.Appendf(nil, form, oldSecret, newSecret))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		list, err := parseSecrets(text)
		if errors.As(err, new(*clusterparts.FieldError)) {
			return
		}

		again, err := parseSecrets([]byte(strings.Join(list, "\n")))
		if err != nil || !slices.Equal(again, list) {
			t.Errorf("%q becomes %q, %v", list, again, err)
		}
	})
}
