package main

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/membership"
)

func TestReadKeyFile(t *testing.T) {
	key := []byte("sixteen byte key")
	digits := hex.EncodeToString(key)
	clean := digits + "\nplaintext\n"
	for text, fault := range map[string]string{
		clean: "",
		"\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n"):                   "",
		"\xff\xfe" + strings.Join(strings.Split(clean, ""), "\x00") + "\x00": "",
		"# keys\r\r " + strings.ToUpper(digits) + " # new\rplaintext":        "",
		base64.StdEncoding.EncodeToString(key) + "\nplaintext":               "",
		"\n" + digits[:30] + "\n" + digits[30:]:                              "line 2: key 1: 15 bytes",
		clean + "o" + digits[1:]:                                             "line 3: key 3: neither",
		"# " + digits:                                                        "no keys",
	} {
		file := filepath.Join(t.TempDir(), "keys")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := readKeyFile(file)
		if !strings.Contains(fmt.Sprint(err), fault) ||
			fault == "" && !slices.EqualFunc(got, [][]byte{key, membership.Plaintext()}, bytes.Equal) {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}
