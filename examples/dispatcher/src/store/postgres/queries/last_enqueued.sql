-- The position of the last row that one of the tenants $1 has in the inbox, up to the position $2.
SELECT max(position) AS last FROM inbox WHERE {lane_tenant(tenant)} = ANY($1) AND position <= $2
