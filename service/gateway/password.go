package gateway

import (
	"crypto/fips140"
	"crypto/md5"
	"crypto/sha1"
	"crypto/subtle"
	"encoding/base64"
	"strings"

	"golang.org/x/crypto/bcrypt"
)

// The hashes of htpasswd. All but bcrypt are weak, and are read because existing files have them.

const (
	hashFormats = `a hash by bcrypt, "$apr1$", "$1$" or "{SHA}"`

	// maxPassword bounds the work for MD5 crypt, which hashes the password a thousand times. htpasswd takes no longer
	// one.
	maxPassword = 256

	cryptDigits = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
)

func isPasswordHash(hash string) bool {
	if _, _, ok := splitMD5Crypt(hash); ok {
		return true
	}
	if digest, ok := strings.CutPrefix(hash, "{SHA}"); ok {
		sum, err := base64.StdEncoding.DecodeString(digest)
		return err == nil && len(sum) == sha1.Size
	}
	_, err := bcrypt.Cost([]byte(hash))
	return err == nil
}

func matchesHash(hash, password string) bool {
	var computed string
	switch magic, salt, isMD5 := splitMD5Crypt(hash); {
	case isMD5 && len(password) > maxPassword:
		return false
	case (isMD5 || strings.HasPrefix(hash, "{SHA}")) && fips140.Enforced(): // MD5 and SHA-1 would panic
		return false
	case isMD5:
		computed = md5Crypt(magic, salt, password)
	case strings.HasPrefix(hash, "{SHA}"):
		sum := sha1.Sum([]byte(password))
		computed = "{SHA}" + base64.StdEncoding.EncodeToString(sum[:])
	default:
		return bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) == nil
	}

	return subtle.ConstantTimeCompare([]byte(computed), []byte(hash)) == 1
}

func splitMD5Crypt(hash string) (magic, salt string, ok bool) {
	for _, magic := range [...]string{"$apr1$", "$1$"} {
		if rest, found := strings.CutPrefix(hash, magic); found {
			salt, digest, _ := strings.Cut(rest, "$")
			return magic, salt, len(salt) <= 8 && len(digest) == 22 && strings.Trim(digest, cryptDigits) == ""
		}
	}
	return "", "", false
}

// md5Crypt is FreeBSD's password hash, of which Apache's differs only in the magic.
func md5Crypt(magic, salt, password string) string {
	sum := md5.Sum([]byte(password + salt + password))
	input := []byte(password + magic + salt)
	for left := len(password); left > 0; left -= md5.Size {
		input = append(input, sum[:min(left, md5.Size)]...)
	}

	for bits := len(password); bits > 0; bits >>= 1 {
		if bits&1 == 1 {
			input = append(input, 0)
		} else {
			input = append(input, password[0])
		}
	}

	sum = md5.Sum(input)
	for round := range 1000 {
		first, last := sum[:], []byte(password)
		if round%2 == 1 {
			first, last = last, first
		}

		input = append(input[:0], first...)
		if round%3 != 0 {
			input = append(input, salt...)
		}
		if round%7 != 0 {
			input = append(input, password...)
		}

		sum = md5.Sum(append(input, last...))
	}

	hash := []byte(magic + salt + "$")
	for _, group := range [][]int{{0, 6, 12}, {1, 7, 13}, {2, 8, 14}, {3, 9, 15}, {4, 10, 5}, {11}} {
		bits := 0
		for _, i := range group {
			bits = bits<<8 | int(sum[i])
		}
		for range len(group) + 1 {
			hash, bits = append(hash, cryptDigits[bits&63]), bits>>6
		}
	}

	return string(hash)
}
