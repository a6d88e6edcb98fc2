package quoratetest

import (
	"fmt"
	"net"
	"strings"
	"testing"
)

type panickingTest struct{ testing.TB }

func (panickingTest) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func TestMissingProgramIsExplained(t *testing.T) {
	t.Setenv("QUORATED", "")
	t.Setenv("PATH", t.TempDir())
	defer func() {
		if message := fmt.Sprint(recover()); !strings.Contains(message, "set QUORATED") {
			t.Fatal(message)
		}
	}()
	Start(panickingTest{t})
}

func TestServerEndsWithItsTest(t *testing.T) {
	var endpoint string
	t.Run("user", func(t *testing.T) { endpoint = Start(t).Endpoint() })
	if conn, err := net.Dial("tcp", endpoint); err == nil {
		conn.Close()
		t.Fatal("the server still listens")
	}
}
