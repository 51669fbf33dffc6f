package preview

import (
	"context"
	"crypto/sha256"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

const (
	tokenHeader = "X-Blaxel-Preview-Token"
	tokenParam  = "bl_preview_token" // also the name of the cookie
)

// Wrap serves the hosts below the preview domains, and passes others to next.
func (s *Service) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := normalizeHost((&url.URL{Host: r.Host}).Hostname())
		if preview, err := s.servesBelow(r.Context(), parentOf(host)); err != nil {
			s.Fail(w, err)
			return
		} else if !preview {
			next.ServeHTTP(w, r)
			return
		}
		rt, err := s.lookup(r.Context(), host)
		if err == nil {
			w = headerWriter{w, rt.Spec.Spec.ResponseHeaders}
			err = s.serve(rt, w, r)
		}
		if err != nil {
			s.Fail(w, err)
		}
	})
}

func (s *Service) serve(rt *route, w http.ResponseWriter, r *http.Request) error {
	spec, ends := rt.Spec.Spec, rt.Spec.Ends
	if !spec.Public {
		if r.Method == http.MethodOptions && r.Header.Get("Access-Control-Request-Method") != "" { // browsers send no token with it
			w.Header().Set("Access-Control-Allow-Origin", "*")
			w.Header().Set("Access-Control-Allow-Methods", "*")
			w.Header().Set("Access-Control-Allow-Headers", "*, Authorization")
			w.WriteHeader(http.StatusNoContent)
			return nil
		}
		expires, err := s.admit(rt, w, r)
		if err != nil {
			return err
		}
		if ends.IsZero() || expires.Before(ends) {
			ends = expires
		}
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(rt.revoked, cancel)()
	if !ends.IsZero() {
		defer time.AfterFunc(time.Until(ends), cancel).Stop()
	}
	if !strings.HasPrefix(r.URL.Path, "/") {
		return errs.Invalidf("the path must start with a slash")
	}
	out := r.Clone(ctx)
	s.removeCredentials(out)
	for name, value := range spec.RequestHeaders {
		out.Header.Set(name, value)
	}
	if !spec.isSandboxAPI() {
		prefix := "/port/" + strconv.Itoa(spec.Port)
		out.URL.Path, out.URL.RawPath = prefix+r.URL.Path, prefix+r.URL.EscapedPath()
	}
	return s.Sandboxes.ServeUID(rt.Spec.Workspace, rt.Spec.Sandbox, rt.Workspace, w, out)
}

// admit returns when the request's token expires. A token in the URL is kept in a
// cookie, so that the page can load its scripts and open WebSockets.
func (s *Service) admit(rt *route, w http.ResponseWriter, r *http.Request) (time.Time, error) {
	inURL, useCookie := r.URL.Query().Get(tokenParam), !rt.Spec.Spec.isSandboxAPI()
	candidates := []string{inURL, r.Header.Get(tokenHeader)}
	if useCookie && !fromOtherOrigin(r) {
		for _, c := range r.CookiesNamed(tokenParam) {
			candidates = append(candidates, c.Value)
		}
	}
	for _, value := range candidates {
		expires := rt.tokens[sha256.Sum256([]byte(value))]
		if !time.Now().Before(expires) {
			continue
		}
		if value == inURL && useCookie {
			cookie := &http.Cookie{Name: tokenParam, Value: value, Path: "/", Expires: expires, HttpOnly: true, SameSite: http.SameSiteLaxMode}
			if r.TLS != nil || strings.HasPrefix(s.Gateway(""), "https:") { // works in a frame of another site, too
				cookie.SameSite, cookie.Secure, cookie.Partitioned = http.SameSiteNoneMode, true, true
			}
			http.SetCookie(w, cookie)
		}
		return expires, nil
	}
	return time.Time{}, errs.E("", errs.Refused, "this preview is private; send an unexpired token as "+tokenHeader+" or ?"+tokenParam+"=", nil)
}

// fromOtherOrigin reports whether another page made the request, except by a link.
// SameSite does not help: all previews of a domain are one site.
func fromOtherOrigin(r *http.Request) bool {
	if origin := r.Header.Get("Origin"); origin != "" {
		u, err := url.Parse(origin)
		return err != nil || !strings.EqualFold(u.Host, r.Host)
	}
	return strings.HasSuffix(r.Header.Get("Sec-Fetch-Site"), "-site") && r.Header.Get("Sec-Fetch-Mode") != "navigate"
}

// removeCredentials leaves those that are meant for the application.
func (s *Service) removeCredentials(r *http.Request) {
	for name := range r.Header {
		if strings.HasPrefix(name, "X-Blaxel-") {
			r.Header.Del(name)
		}
	}
	if r.Header.Get("Authorization") != "" && s.IsCredential(r) {
		r.Header.Del("Authorization")
	}
	r.URL.RawQuery = withoutPair(r.URL.RawQuery, "&", tokenParam)
	if token := r.URL.Query().Get("token"); token != "" {
		probe := r.Clone(r.Context())
		probe.Header.Del("Authorization")
		if s.IsCredential(probe) {
			r.URL.RawQuery = withoutPair(r.URL.RawQuery, "&", "token")
		}
	}
	cookies := withoutPair(strings.Join(r.Header.Values("Cookie"), "; "), ";", tokenParam)
	r.Header.Del("Cookie")
	if cookies != "" {
		r.Header.Set("Cookie", strings.TrimSpace(cookies))
	}
}

// withoutPair removes NAME=VALUE from a list and leaves the rest as it was written.
func withoutPair(list, separator, name string) string {
	return strings.Join(slices.DeleteFunc(strings.Split(list, separator), func(pair string) bool {
		return strings.HasPrefix(strings.TrimSpace(pair), name+"=")
	}), separator)
}

// headerWriter replaces headers of the response.
type headerWriter struct {
	http.ResponseWriter
	headers map[string]string
}

func (w headerWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w headerWriter) WriteHeader(status int) {
	for name, value := range w.headers {
		w.Header().Set(name, value)
	}
	w.ResponseWriter.WriteHeader(status)
}
