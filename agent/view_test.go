package agent

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/apiserver"
)

// "Why is that key still there?" Any agent answers, or says who can. They are asked all the time, from before they have
// started until they have stopped.
func TestAnyAgentTellsWhyAKeyIsThere(t *testing.T) {
	s := newScene(t, "grace: 1h")
	defer s.dump()
	names := []string{s.node(), s.node(), s.node()}
	s.create(append(names, "gone")...)
	var members []*member
	for _, name := range names {
		members = append(members, s.member(name))
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	stopped := make(chan struct{})
	defer close(stopped)
	for _, m := range members {
		m.start()
		v := m.agent.view()
		asking.Go(func() {
			ticker := time.NewTicker(20 * time.Millisecond)
			defer ticker.Stop()
			for {
				select {
				case <-stopped:
					return
				case <-ticker.C:
				}
				for _, kind := range []string{"status", "members", "owners", "targets", "lost-addresses", "recovery",
					"config"} {
					ask(t, v, "/debug/"+kind)
				}
			}
		})
	}
	s.awaitMembers(len(names))
	owner := s.owner()
	apiserver.Eventually(t, "the owner tells of the key", func() error {
		if answer := ask(t, owner.agent.view(), "/debug/targets?key=gone"); !strings.Contains(answer,
			`"reason": "Waiting"`) || !strings.Contains(answer, `"since"`) {
			return fmt.Errorf("it says %s", answer)
		}
		return nil
	})
	if answer := ask(t, owner.agent.view(), "/debug/targets?key="+names[0]); !strings.Contains(answer,
		string(status.MemberAlive)) {
		t.Errorf("of a live node's key: %s", answer)
	}
	for _, m := range members {
		apiserver.Eventually(t, m.name+" knows who to ask", func() error {
			v := m.agent.view()
			if answer := ask(t, v, "/debug/targets?target=shared&key=gone"); !strings.Contains(answer,
				fmt.Sprintf(`"owner": %q`, owner.name)) {
				return fmt.Errorf("it says %s", answer)
			}
			if got := v.Status(); !got.Ready || !got.APIReachable || got.Members != len(names) {
				return fmt.Errorf("it says of itself %+v", got)
			}
			return nil
		})
	}
	if err := members[0].stop(); err != nil {
		t.Error(err)
	}
	apiserver.Eventually(t, "the others tell that it is gone", func() error {
		if answer := ask(t, members[1].agent.view(), "/debug/members?key="+names[0]); !strings.Contains(answer,
			server.MemberDeparted) {
			return fmt.Errorf("it says %s", answer)
		}
		return nil
	})
}

// ask asks an agent's debug endpoint without a network.
func ask(t *testing.T, v *server.View, path string) string {
	t.Helper()
	answer := httptest.NewRecorder()
	server.NewHandler(v, false).ServeHTTP(answer, httptest.NewRequest(http.MethodGet, path, nil))
	if answer.Code != http.StatusOK {
		t.Errorf("%s: status %d: %s", path, answer.Code, answer.Body)
	}
	return answer.Body.String()
}
