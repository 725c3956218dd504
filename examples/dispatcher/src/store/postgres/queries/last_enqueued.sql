-- The position of the last row that the tenant $1 has in the inbox, up to the position $2.
SELECT max(position) AS last FROM inbox WHERE {lane_tenant(tenant)} = $1 AND position <= $2
