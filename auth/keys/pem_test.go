package keys

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

func TestKeyFileWithAByteOrderMarkKeepsItsFirstKid(t *testing.T) {
	t.Parallel()
	text := "\ufeffkid: 2026-a\n" + string(testkeys.PEM(t, testkeys.Private().P256.Public()))

	keys, err := parsePEM([]byte(text))

	if err != nil || len(keys) != 1 || keys[0].id != "2026-a" {
		t.Errorf("got %+v and the error %v, want one key with the kid 2026-a", keys, err)
	}
}

func TestCheckFileRefusesABlockThatCannotBeRead(t *testing.T) {
	t.Parallel()
	good := string(testkeys.PEM(t, testkeys.Private().P256.Public()))

	tests := []struct{ name, text, want string }{
		{"cut in a BEGIN line", good + "-----BEG", "key 2: is incomplete PEM"},
		{"without its BEGIN line", good + good[len("-----BEGIN PUBLIC KEY-----\n"):], "key 2: is invalid PEM"},
		{"cut before a whole key", good[:60] + good, "key 1: is invalid PEM"},
		{"no key inside", good + string(encodePEM("PUBLIC KEY", []byte("junk"))), "key 2: cannot be parsed"},
		{"DER", "\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01", "key 1: is binary DER"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			err := CheckFile(testkeys.File(t, []byte(test.text)))

			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
}
