# Builds on a PeerBuild cluster that the runner can reach. The job logs in with its OIDC token, so the cluster needs no
# stored secret; see docs/how-to/secure/roles.md. peerbuild-ca.pem is the certificate of the cluster's CA, in the repository.
name: image

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read
  id-token: write

jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Log in to PeerBuild
        shell: bash
        run: |
          ca=$PWD/peerbuild-ca.pem
          cd "$RUNNER_TEMP"
          # A pull request from a fork gets no token, and logs in as a guest.
          identity=(--get --data guest=true)
          if [ -n "${ACTIONS_ID_TOKEN_REQUEST_URL:-}" ]; then
            token=$(curl -fsS -H "Authorization: Bearer $ACTIONS_ID_TOKEN_REQUEST_TOKEN" \
              "$ACTIONS_ID_TOKEN_REQUEST_URL&audience=peerbuild" | jq -r .value)
            identity=(-H "Authorization: Bearer $token")
          fi
          openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem
          curl -sS --fail-with-body --retry 3 --cacert "$ca" -o cert.pem "${identity[@]}" \
            -H "Public-Key: $(openssl pkey -in key.pem -pubout -outform DER | openssl base64 -A)" \
            https://peerbuild.example:7980/api/v1/login || { cat cert.pem; exit 1; }
          docker buildx create --use --driver remote \
            --driver-opt "cacert=$ca,cert=$PWD/cert.pem,key=$PWD/key.pem" tcp://peerbuild.example:1234
      - uses: docker/login-action@v3
        if: github.event_name == 'push'
        with:
          registry: registry.example
          username: ${{ secrets.REGISTRY_USER }}
          password: ${{ secrets.REGISTRY_PASSWORD }}
      - uses: docker/build-push-action@v6
        with:
          context: .
          push: ${{ github.event_name == 'push' }}
          tags: registry.example/app:${{ github.sha }}
