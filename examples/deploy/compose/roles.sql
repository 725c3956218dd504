-- Runs once, when the database's volume is created.
\getenv password NODE_PASSWORD
CREATE ROLE dispatcher LOGIN PASSWORD :'password';
